//go:build integration

package ordinary_test

import (
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
)

const (
	stallTime = 3 * time.Second
	// stallsLast is long enough for every broker to report its last stall until the next one.
	stallsLast = 5 * time.Minute
)

var rareStalls = condition{
	name: "a sync of 3 s every 20 s", start: startNode, machines: 3, disk: usualDisk, event: stallNowAndThen,
	// If the stall keeps a leader from saving its hand-over, its successor counts a crash for the jobs in flight. On a
	// rare day that happens twice to the same job.
	warnings: warningCounts{"this broker resigns": 45, "messages wait because of crashes": 4},
}

func aTrickleOfJobs() load {
	return load{
		name:  "a trickle of jobs",
		serve: serveQueues(4, 0),
		offer: func(d *day) { d.offerSteadily(2, stallsLast, jobBytes) },
	}
}

// stallNowAndThen delays one sync of each volume every 10 to 30 s. A load balancer must never be without a target for
// 10 s. The function returns when the stalls are forgotten.
func stallNowAndThen(d *day) {
	serves := func(p *process) bool { return p.client.Serving(d.Context()) == nil }
	namesStall := func(p *process) bool {
		return strings.Contains(strings.Join(p.broker.HealthDetails(), "\n"), "stalled disk")
	}

	random := rand.New(rand.NewPCG(1, 2))
	nextStall := []int{0, 7, 14} // in seconds, by volume
	servedAt, longestGap := 0, 0
	servedAfterAStall := false
	for second := range int(stallsLast.Seconds()) {
		for i, v := range d.volumes {
			if second == nextStall[i] {
				v.stallsNext.Store(true)
				nextStall[i] += 10 + random.IntN(20)
			}
		}
		for _, p := range d.running() {
			if serves(p) {
				servedAt = second
				servedAfterAStall = servedAfterAStall || namesStall(p)
			}
		}
		longestGap = max(longestGap, second-servedAt)
		testwait.Sleep(time.Second)
	}
	if longestGap >= 10 {
		d.Errorf("no process passed Serving for %d s", longestGap)
	}
	if !servedAfterAStall {
		d.Error("no process passed Serving while its HealthDetails named a stall")
	}

	recovered := testwait.Holds(2*time.Minute, func() bool {
		return !slices.ContainsFunc(d.running(), func(p *process) bool { return !serves(p) || namesStall(p) })
	})
	if !recovered {
		d.Error("the processes have not recovered from the stalls")
	}
}
