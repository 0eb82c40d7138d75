package sicknode

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

// envClock names the file that says how wrong a node's clock is.
const envClock = "SICKNODE_CLOCK"

// buildNode builds the command with one more file, which lets the test set the wall clock of its brokers, servers and
// gateways.
func buildNode(t *testing.T) string {
	added, err := filepath.Abs("testdata/settable_clock.go")
	require.NoError(t, err)
	place, err := filepath.Abs(filepath.Join(harness.Root, "examples/vivarium/settable_clock.go"))
	require.NoError(t, err)
	overlay, err := json.Marshal(struct{ Replace map[string]string }{map[string]string{place: added}})
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "overlay.json")
	require.NoError(t, os.WriteFile(file, overlay, 0o600))
	return harness.Build(t, harness.Root, "vivarium-sicknode", "./examples/vivarium", "-overlay", file)
}

// clockFaults step the victim's clock, or start it with a wrong one, by more than the retention of its topics.
func clockFaults() []fault {
	const wrong, hold = 200 * time.Hour, 8 * time.Second // a broker checks retention 5 s after its start
	return []fault{
		{name: "clock-ahead", inject: setClock(wrong, false)},
		{name: "clock-behind", inject: setClock(-wrong, false)},
		{name: "clock-ahead-restart", inject: setClock(wrong, true), hold: hold},
		{name: "clock-behind-restart", inject: setClock(-wrong, true), hold: hold},
	}
}

func setClock(wrong time.Duration, restart bool) func(*run, *node) func() {
	return func(r *run, victim *node) func() {
		set := func(d time.Duration) { require.NoError(r.t, os.WriteFile(victim.clockFile, []byte(d.String()), 0o600)) }
		if restart {
			victim.kill()
		}
		set(wrong)
		if restart {
			victim.start(r.t)
		}
		return func() {
			named := regexp.MustCompile(`(?m)^vivarium_broker_clock_offset_seconds\S* (\S+)$`).FindStringSubmatch(victim.get("/metrics"))
			require.NotNil(r.t, named, "the metrics lack the clock's offset")
			require.Equal(r.t, fmt.Sprint(int64(wrong.Seconds())), named[1], "the clock's offset in the metrics")
			set(0)
		}
	}
}
