package coterie

import (
	"cmp"
	"strings"

	"coterie/api"
)

const upgradeHint = "if the client is newer than the node, upgrade the nodes"

// addUpgradeHint changes the detail if the node may lack a part of the request. An older node takes a
// new operation for a wrong path, and a new field for a misspelt one.
func (e *Error) addUpgradeHint(m message) {
	if !isAny(e.Code, api.ErrNotFound, api.ErrMethodNotAllowed, api.ErrBadRequest) {
		return
	}
	path, _, _ := strings.Cut(m.path, "?")
	var received struct{ Instance string }
	switch {
	case e.Decode(&received) != nil || strings.Count(cmp.Or(received.Instance, path), "/") != strings.Count(path, "/"):
		// A proxy has changed the path, so the node's own advice is right.
	case e.Code != api.ErrBadRequest || strings.HasPrefix(e.Detail, "call: expected an operationId"):
		e.Detail = "the node does not have the operation " + cmp.Or(m.operation, m.method+" "+path) + "; " + upgradeHint
	case strings.Contains(e.Detail, "is an unknown ") || strings.Contains(e.Detail, "is not an operation "):
		e.Detail += "; " + upgradeHint
	}
}
