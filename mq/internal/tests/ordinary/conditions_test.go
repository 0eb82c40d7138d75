//go:build integration

package ordinary_test

import (
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
)

// condition is what a service runs on, and what happens to it.
type condition struct {
	name string
	// start starts the servers and the client of a machine's process. All machines are started at once.
	start    func(d *day, machine int) *process
	machines int
	disk     diskSpeed
	latency  time.Duration // between two machines, in each direction
	event    func(d *day)  // happens once, under load; may be nil
	// warnings and repeatsMax are what the condition explains: log lines, and units of work that are done again.
	warnings   warningCounts
	repeatsMax int
}

var (
	usualDisk   = diskSpeed{perSync: 2 * time.Millisecond, bytesPerSecond: 500e6}
	smallDisk   = diskSpeed{perSync: 2 * time.Millisecond, bytesPerSecond: 25e6}
	inOrderDisk = diskSpeed{perSync: 2 * time.Millisecond, bytesPerSecond: 25e6, inOrder: true}
	fewOpsDisk  = diskSpeed{perOperation: time.Second / 500, bytesPerSecond: 60e6}
	slowDisk    = diskSpeed{perSync: 20 * time.Millisecond, bytesPerSecond: 500e6}
)

var (
	oneProcess     = condition{name: "one process", start: startAlone, machines: 1, disk: usualDisk}
	oneSmallVolume = condition{name: "one volume of 25 MB/s", start: startAlone, machines: 1, disk: smallDisk}

	threeReplicas   = condition{name: "three replicas", start: startNode, machines: 3, disk: usualDisk}
	smallVolumes    = condition{name: "volumes of 25 MB/s", start: startNode, machines: 3, disk: smallDisk}
	inOrderVolumes  = condition{name: "25 MB/s, syncs in order", start: startNode, machines: 3, disk: inOrderDisk}
	slowSyncs       = condition{name: "syncs of 20 ms", start: startNode, machines: 3, disk: slowDisk}
	distantMachines = condition{name: "1 ms between machines", start: startNode, machines: 3, disk: usualDisk, latency: time.Millisecond}
	rollingDeploy   = condition{name: "a rolling deploy", start: startNode, machines: 3, disk: usualDisk, event: deployOneByOne}

	oneFewOpsVolume = condition{name: "500 operations a second", start: startAlone, machines: 1, disk: fewOpsDisk}
	fewOpsVolumes   = condition{name: "three times 500 operations", start: startNode, machines: 3, disk: fewOpsDisk}

	fullStop = condition{
		name: "a full stop and a start", start: startNode, machines: 3, disk: usualDisk, event: stopAndStartAll,
		// Which of these appear depends on the order in which the processes stop.
		warnings: warningCounts{"no leader yet": 6, "partitions lost their leader": 12, "a queue is stalled, because its progress": 3},
	}
)

// downtime is the time between the end of a process and the start of its successor.
const downtime = 3 * time.Second

// deployOneByOne replaces each process as Kubernetes would: the next one stops when the last one is ready.
func deployOneByOne(d *day) {
	for machine := range d.processes {
		d.stop(machine)
		testwait.Sleep(downtime)
		d.serve(d.condition.start(d, machine))
	}
}

func stopAndStartAll(d *day) {
	var stops sync.WaitGroup
	for machine := range d.processes {
		stops.Go(func() { d.stop(machine) })
	}
	stops.Wait()

	testwait.Sleep(downtime)
	for _, p := range d.startAll() {
		d.serve(p)
	}
}
