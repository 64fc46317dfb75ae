package coterie

import "time"

const (
	placesMin = 4
	// A call that ends without a response before slowCall is not a sign of an overload.
	slowCall = 50 * time.Millisecond
)

// congestion lets an overload end with its cause.
//
// Suppose callers give up after 0.5 s, and try again. In a long queue, each call then starts just before its
// caller gives up, so none succeeds, and the repeats keep the queue long. So the window shrinks while calls end
// without a response. And while callers give up, the newest call goes first, because it has time left.
type congestion struct {
	closed   int // places that are out of use
	patience time.Duration
	givenUp  time.Time
	tubes    map[string]bool // of the calls that were given up; "" stands for all calls that are not puts
}

func (c *congestion) onServed() {
	if c.closed = max(c.closed-1, 0); c.closed == 0 {
		c.tubes = nil
	}
}

// onUnserved closes places after a call that was sent.
func (c *congestion) onUnserved(p *place) {
	if time.Since(p.began) >= slowCall {
		c.closed = min(c.closed+max(placesMin, (windowPlaces-c.closed)/8), windowPlaces-placesMin)
	}
}

// onGivenUp records that the context of a call is done.
func (c *congestion) onGivenUp(p *place) {
	if age := time.Since(p.began); c.closed > 0 && age >= slowCall {
		if c.tubes == nil {
			c.tubes = map[string]bool{}
		}
		c.tubes[p.tube], c.patience, c.givenUp = true, age, time.Now()
	}
}

// letsOvertake reports whether the newest call goes before the oldest one. A call that has waited twice as long
// as the others has a patient caller, and must not starve.
func (c *congestion) letsOvertake(newest, oldest *place) bool {
	if c.closed < windowPlaces/2 || !c.tubes[newest.tube] {
		return false
	}
	age := time.Since(oldest.began)
	return time.Since(c.givenUp) < c.patience/2 && c.patience/2 < age && age < 2*c.patience
}
