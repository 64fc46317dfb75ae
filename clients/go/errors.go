package coterie

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"coterie/api"
)

var (
	// ErrLost means that a session, a grant, a job or a task is not held any more, or that another
	// client may hold it soon. Stop the work, and then release it.
	ErrLost = errors.New("coterie: lost")
	// ErrCancelRequested is the cause of the context of a handler whose job a client has cancelled; see
	// [api.CancelJob]. The job is still held. Stop the work, and return the error of the context.
	ErrCancelRequested = errors.New("coterie: a client has cancelled the job")
	// ErrReleased is the cause of the context of a grant after its release.
	ErrReleased = errors.New("coterie: released")
	// ErrClosed means that the client or the session was closed.
	ErrClosed = errors.New("coterie: closed")
	// ErrUnavailable means that no node has served a request in time.
	ErrUnavailable = errors.New("coterie: cluster unavailable")
)

// An Error describes a failed request. It matches its Code in [errors.Is]. If the client gave up,
// it also matches the reason: [ErrUnavailable], [ErrClosed], or the error of the context.
type Error struct {
	// Code and Status are those of the last response. They are zero without a response of a node.
	Code   api.Code `json:"code"`
	Status int      `json:"status"`
	Detail string   `json:"detail"`
	// Definite reports that the request has certainly had no effect.
	Definite bool `json:"definite"`
	// Retryable reports that the same request may succeed later.
	Retryable bool `json:"retryable"`

	document   []byte
	retryAfter time.Duration
	causes     []error
}

func (e *Error) Error() string {
	text := "coterie: " + e.Detail
	if len(e.causes) > 0 {
		text = fmt.Sprintf("%v: %s", e.causes[0], e.Detail)
	}
	if !e.Definite {
		text += "; the request may have taken effect"
	}
	return text
}

// Unwrap returns the code, and the reason why the client gave up.
func (e *Error) Unwrap() []error {
	if e.Code == "" {
		return e.causes
	}
	return append([]error{e.Code}, e.causes...)
}

// Decode stores the details of a refusal in v. The documentation of each code names their type,
// such as [api.LockHeld] for [api.ErrLockHeld].
func (e *Error) Decode(v any) error { return json.Unmarshal(e.document, v) }

// isOutcome reports whether this is a refusal by the state machine. It applies to all attempts with
// the same key, unlike the refusal of one node.
func (e *Error) isOutcome() bool {
	statuses := []int{http.StatusNotFound, http.StatusConflict, http.StatusGone}
	return e.Definite && e.Code != api.ErrWrongCluster && !e.needsUpgrade() &&
		(slices.Contains(statuses, e.Status) || e.Code == api.ErrQueueFull)
}

// needsUpgrade reports whether a node, or the level of its cluster, lacks the operation. During an
// upgrade, another node may have served an earlier attempt.
func (e *Error) needsUpgrade() bool {
	return isAny(e.Code, api.ErrNotFound, api.ErrMethodNotAllowed, api.ErrUpgradeNotFinished)
}

// isLimit reports whether the principal has exceeded its own limits. The cluster is available.
func (e *Error) isLimit() bool {
	return isAny(e.Code, api.ErrRateLimited, api.ErrShareExceeded, api.ErrIdempotencyKeysFull)
}

// endedBy notes why the client gave up: the cause and the error of a context.
func (e *Error) endedBy(cause, err error) *Error {
	e.causes = []error{cause}
	if !isAny(cause, ErrUnavailable, ErrClosed) {
		e.causes = append(e.causes, err)
	}
	return e
}

// isFinal reports whether there is no point in repeating the request, however late.
func (e *Error) isFinal() bool {
	isDropped := e.Code == api.ErrTimeout && !e.Retryable // the cluster has dropped the outcome
	return e.isOutcome() || e.needsUpgrade() || isDropped ||
		isAny(e.Code, api.ErrBadRequest, api.ErrTooLarge, api.ErrIdempotencyKeyReused)
}

// problemOf returns the error for a response that is not a success.
func problemOf(status int, body []byte) *Error {
	// The responses of proxies may have a code too.
	var ours struct{ Definite *bool }
	problem := &Error{document: body}
	if json.Unmarshal(body, &ours) != nil || ours.Definite == nil ||
		json.Unmarshal(body, problem) != nil || problem.Code == "" {
		mayBeForwarded := status >= 500 || status == http.StatusRequestTimeout
		return noResponse(fmt.Errorf("status %d without a problem document", status), mayBeForwarded)
	}
	problem.Status = status
	return problem
}

// noResponse returns the error for an attempt that no node has responded to.
func noResponse(reason error, wasSent bool) *Error {
	if problem, ok := asError(reason); ok && !wasSent {
		return problem
	}
	return &Error{Detail: reason.Error(), Definite: !wasSent, Retryable: true}
}

func asError(err error) (*Error, bool) {
	if err == nil {
		return nil, false // without the allocation of errors.As
	}
	var problem *Error
	ok := errors.As(err, &problem)
	return problem, ok
}

func isDefinite(err error) bool {
	problem, ok := asError(err)
	return !ok || problem.Definite
}

func isAny(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}

// hasCode reports whether the response had one of these codes. Unlike errors.Is, it ignores the cause
// of a cancellation, which can be the error of another call.
func hasCode(err error, codes ...api.Code) bool {
	problem, ok := asError(err)
	return ok && slices.Contains(codes, problem.Code)
}

func hasSessionEnded(err error) bool {
	return hasCode(err, api.ErrSessionExpired, api.ErrSessionNotFound)
}

// detailsOf returns the details of a refusal if it has this code.
func detailsOf[D any](err error, code api.Code) (details D, ok bool) {
	problem, ok := asError(err)
	ok = ok && problem.Code == code && problem.Decode(&details) == nil
	return details, ok
}

func lost(format string, args ...any) error {
	return fmt.Errorf("%w: %w", ErrLost, fmt.Errorf(format, args...))
}
