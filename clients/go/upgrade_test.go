package coterie

import (
	"fmt"
	"net/http"
	"testing"
)

// The conformance suite has the refusals of calls without an operation id.
func TestOnlyAChangedPathIsBlamedOnAProxy(t *testing.T) {
	const advice = "the node does not have the operation getFuture; " + upgradeHint
	for members, want := range map[string]string{
		`"code": "bad_request", "detail": "call: expected an operationId of"`:          advice,
		`"code": "not_found", "detail": "a proxy"`:                                     advice,
		`"code": "not_found", "detail": "a proxy", "instance": "/v1/tubes/a/b/future"`: "a proxy",
		`"code": "bad_request", "detail": "ttl: is too short"`:                         "ttl: is too short",
	} {
		problem := problemOf(http.StatusNotFound, fmt.Appendf(nil, `{"definite": true, %s}`, members))
		problem.addUpgradeHint(message{method: "GET", path: "/v1/tubes/a%2Fb/future?x=/", operation: "getFuture"})
		if problem.Detail != want {
			t.Errorf("%s: %s", members, problem.Detail)
		}
	}
}
