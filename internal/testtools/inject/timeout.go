package inject

import (
	"os"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/testwatch"
)

// A test binary that times out runs no cleanups, so the servers' logs are printed shortly before. The timer starts
// here, because inside a synctest bubble a test can neither ask for its deadline nor wait for real time.
func init() {
	var timeout time.Duration
	for _, arg := range os.Args {
		if value, ok := strings.CutPrefix(arg, "-test.timeout="); ok { // the form in which go test passes it
			timeout, _ = time.ParseDuration(value) // package testing reports an error
		}
	}
	if timeout > 0 {
		time.AfterFunc(timeout-min(timeout/10, time.Second), func() { testwatch.PrintRunning(os.Stderr) })
	}
}
