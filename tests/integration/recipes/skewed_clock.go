// The test adds this file to the recipe for gocron, to set its clock ahead by CLOCK_AHEAD.
package main

import (
	"os"
	"time"

	"github.com/jonboulle/clockwork"
)

type skewedClock struct {
	clockwork.Clock
	ahead time.Duration
}

func (c skewedClock) Now() time.Time { return c.Clock.Now().Add(c.ahead) }

func init() { clock = skewedClock{clock, must(time.ParseDuration(os.Getenv("CLOCK_AHEAD")))} }
