package coterie

import (
	"context"
	"errors"
	"strings"

	"coterie/api"
)

// The states of the client's access token.
const (
	tokenNeverAccepted int32 = iota
	tokenAccepted
	tokenRefused
)

// errNoToken means that [Config.Token] has returned an error.
var errNoToken = errors.New("coterie: no access token")

// noteToken records that the cluster has accepted the client's token, if this attempt shows it.
func (c *Client) noteToken(m message, problem *Error) {
	// The first response to an idle worker can be the withdrawal of its wait.
	isServed := problem == nil || problem.isOutcome() || problem.Code == api.ErrWithdrawn
	if isServed && m.authorization == "" && strings.HasPrefix(m.path, "/v1/") {
		c.tokenState.Store(tokenAccepted)
	}
}

// awaitsToken reports whether err is the refusal or the lack of a token that has worked and can be replaced.
// Services and watches treat that as an outage, which this logs once.
func (c *Client) awaitsToken(err error) bool {
	// The token is missing while its file is being rewritten.
	isRefused := hasCode(err, api.ErrAccessTokenInvalid, api.ErrAccessTokenMissing)
	if !isRefused && !errors.Is(err, errNoToken) || !c.isTokenReplaceable {
		return false
	}
	if c.tokenState.CompareAndSwap(tokenAccepted, tokenRefused) {
		c.config.Logger.Warn("coterie: waiting for a new access token", "error", err)
	}
	return c.tokenState.Load() != tokenNeverAccepted
}

// read repeats a read for a watch or an observer, also while the client waits for a new token.
func (c *Client) read(ctx context.Context, request api.Request) (*Response, error) {
	for {
		response, err := c.send(ctx, request, attemptTimeout)
		if ctx.Err() != nil || !c.awaitsToken(err) {
			return response, err
		}
		sleep(ctx, retryPause)
	}
}
