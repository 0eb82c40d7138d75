package main

import (
	"os"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/clock"
)

// init makes the clock of the process wrong by the duration in a file, for as long as the process lives.
func init() {
	follow := func() {
		text, _ := os.ReadFile(os.Getenv("SICKNODE_CLOCK"))
		if wrong, err := time.ParseDuration(string(text)); err == nil { // the file may be missing, or being written
			clock.Process.Set(wrong)
		}
	}
	follow()
	go func() {
		for range time.Tick(100 * time.Millisecond) {
			follow()
		}
	}()
}
