package replicahost

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zksession"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/storage/logdir"
	"github.com/vivarium-go/vivarium/zk"
)

const (
	// visitTicks is how often the watchdog visits all replicas while something is wrong in the cluster.
	visitTicks = 5
	// stuckTicks is how long the host's loop may wait for a stalled directory before all directories count as stalled,
	// how long the ensemble must be silent before another broker's metadata makes the session lapse, and how long the
	// broker must be without a server before a stall does.
	stuckTicks = 10
	// reportedPartitionsMax bounds the partitions that a report lists, and so its size. Beyond it, it concerns all.
	reportedPartitionsMax = 10_000
	// diagnosisSlack is how long the brokers may take to act on a fault that one of them has noticed.
	diagnosisSlack = 2 * time.Second
)

// vitals is what the watchdog and the host's other goroutines tell each other.
type vitals struct {
	fetchedAt  atomic.Int64 // the tick of the last fetch of any follower, plus one; 0 once that is long ago
	applyingAt atomic.Int64 // the tick at which run began to apply an image, plus one; 0 while it waits
	round      atomic.Int64 // grows when leaders need to see their followers' open fetches again

	unreported   atomic.Bool // a directory has stalled, and the broker's report of that is on its way
	sparing      atomic.Bool // see checkSparing
	sickness     atomic.Pointer[string]
	resignations atomic.Int64
	clients      atomic.Pointer[clientView] // nil unless the session has lapsed
}

// watchdog finds out whether the broker can serve, reports it to the others, and tells the replicas what follows from
// the reports and from the session (R18). Host.tick owns it. It never waits, and it counts ticks instead of reading a
// clock, so that a pause of the whole process looks like no fault.
type watchdog struct {
	*Host
	now   int
	disks []diskWatch
	links linkWatch
	// wedged says that a stalled directory has held up the host's loop, which serves all directories.
	wedged   bool
	patience replicastate.Patience

	unconfirmed int // ticks since the ensemble may last have heard of the session
	serverless  int // ticks since the broker was last registered and connected
	confirming  atomic.Bool
	timeout     time.Duration // of the last session
	lapsed      bool

	report     zklayout.Report
	reportedIn *zksession.Session
	diagnosis  *zklayout.Diagnosis // as of the last visit
	troubled   bool                // likewise
	visitedAt  int
	// servedHung counts the replicas in stalled directories that served clients at the last visit.
	servedHung int
}

// diskWatch is a data directory, and the fault that the broker reports of it.
type diskWatch struct {
	dir    *logdir.Dir
	damper replicastate.Damper
	fault  zklayout.DiskFault
	hung   bool
}

func newWatchdog(h *Host) *watchdog {
	w := &watchdog{Host: h, diagnosis: &zklayout.Diagnosis{}, timeout: h.cfg.ZookeeperSessionTimeout, links: linkWatch{peers: map[int32]*link{}}}
	for _, d := range h.dirs.All() {
		w.disks = append(w.disks, diskWatch{dir: d})
	}
	return w
}

// inTicks converts a duration, rounding up.
func inTicks(d time.Duration) int { return int((d + replicaTick - 1) / replicaTick) }

// check is called at each tick.
func (w *watchdog) check(now int) {
	w.now = now
	img, session := w.view.Image(), w.view.Session()
	if session != nil && session.Incarnation() < 0 {
		session = nil
	}
	changed := w.checkDisks()
	w.vitals.unreported.Store(w.diskFault() == zklayout.DiskStalled && img.Diagnosis.Disk(w.self) == "" && img.Resignations())
	w.checkSparing(img, session)
	alarm := w.checkLinks(img)
	changed = w.checkSession(img, session, alarm) || changed
	changed = changed || (w.diagnosis != &img.Diagnosis && !w.diagnosis.Equal(&img.Diagnosis))
	w.diagnosis = &img.Diagnosis
	troubled := w.lapsed || w.unconfirmed > 1 || w.diskFault() != "" || !img.Diagnosis.Empty()
	if troubled {
		w.pace.Wake()
	}
	due := changed || ((troubled || w.troubled) && now-w.visitedAt >= visitTicks)
	if due {
		w.troubled, w.visitedAt = troubled, now
		w.visit()
	}
	w.sendReport(session, due)
	if due {
		w.noteSickness(img)
	}
}

// checkDisks ticks the directories, and reports whether a fault has begun or ended.
func (w *watchdog) checkDisks() (changed bool) {
	hung := false
	for i := range w.disks {
		d, fault := &w.disks[i], zklayout.DiskFault("")
		d.dir = w.dirs.All()[i] // it may have returned
		if d.dir.Tick(inTicks(w.cfg.LogDirStallTimeout)) {
			w.wg.Go(d.dir.Test)
		}
		if d.dir.Failure() == nil { // the replicas of an offline directory have left their ISRs
			fault = d.dir.Condition()
		}
		if d.damper.Observe(w.now, fault != "") && fault == "" {
			fault = d.fault
		}
		if d.hung && !d.dir.Hung() && w.dirs.Several() {
			w.ChangedAll() // followPartition has passed over its replicas
		}
		changed = changed || fault != d.fault
		d.fault, d.hung = fault, d.dir.Hung()
		hung = hung || d.hung
	}
	since := int(w.vitals.applyingAt.Load())
	w.wedged = w.diskFault() == zklayout.DiskStalled && (w.wedged || (hung && since > 0 && w.now-since >= stuckTicks))
	return changed
}

// checkSparing tells the replicas and the controller whether to spare brokers with stalled disks.
func (w *watchdog) checkSparing(img *metadata.Image, session *zksession.Session) {
	slow := slices.ContainsFunc(w.disks, func(d diskWatch) bool { return d.dir.Slow() })
	others := !img.Diagnosis.Empty() && slices.ContainsFunc(img.BrokerIDs(), func(id int32) bool {
		return id != w.self && img.Diagnosis.Disk(id) == zklayout.DiskStalled
	})
	sparing := w.patience.Tick(slow, w.diskFault() == zklayout.DiskStalled, others)
	if changed := w.vitals.sparing.Swap(sparing) != sparing; session != nil && (changed || session != w.reportedIn) {
		session.Controller.Spare(sparing)
	}
}

// diskFault returns the fault of a directory. A stall comes first.
func (w *watchdog) diskFault() (fault zklayout.DiskFault) {
	for i := range w.disks {
		if f := w.disks[i].fault; f != "" && fault != zklayout.DiskStalled {
			fault = f
		}
	}
	return fault
}

// checkSession reports whether the session has lapsed or has been renewed. session is nil unless the broker is
// registered. A client notices a silent ensemble late, so any other sign of trouble makes the watchdog ask.
func (w *watchdog) checkSession(img *metadata.Image, session *zksession.Session, alarm bool) (changed bool) {
	switch connected := session != nil && session.ZK.State() == zk.StateConnected; {
	case connected && w.confirming.Load():
		// The response may wait behind slow writes, whose responses show that the session lives. A client that has
		// heard nothing at all for two thirds of the timeout is no longer connected.
		w.unconfirmed, w.serverless = min(w.unconfirmed+1, inTicks(w.timeout*2/3)), 0
	case connected:
		w.unconfirmed, w.serverless, w.timeout = 0, 0, session.ZK.SessionTimeout()
		if alarm || w.diskFault() == zklayout.DiskStalled {
			w.confirming.Store(true)
			w.wg.Go(func() { w.confirm(session) })
		}
	case w.reportedIn != nil: // a broker that is starting leads nothing
		w.unconfirmed++
		w.serverless++
	}
	expelled, _ := w.links.standing()
	lapsed := w.unconfirmed > inTicks(w.timeout) || (w.unconfirmed >= stuckTicks && expelled) || w.strandedByStall(img)
	changed, w.lapsed = lapsed != w.lapsed, lapsed
	if changed && lapsed {
		w.say(w.log.Warn, "the ensemble does not respond: this broker leads only where all in-sync replicas keep fetching")
	} else if changed {
		w.say(w.log.Info, "the ensemble responds again")
	}
	return changed
}

// confirm waits until the ensemble has responded in a session, or the session has ended. It asks with a read:
// some servers respond to no ping while a Sync waits for a slow write, and the client would give up the connection.
func (w *watchdog) confirm(session *zksession.Session) {
	defer w.confirming.Store(false)
	ctx, cancel := context.WithCancel(session.Context())
	defer cancel()
	_, _ = session.ZK.Exists(ctx, "/") // after an error the client's state tells
}

// strandedByStall reports whether a disk stalls, the broker has no server, and another broker is healthy. On a node the
// disk holds up the broker's own server too, so the broker does not learn that the others take over. That server sends
// its clients away if the other servers go on. One that is merely slow to respond proves nothing: all disks may be
// slow, and the other brokers' reports on their way.
func (w *watchdog) strandedByStall(img *metadata.Image) bool {
	return w.serverless >= stuckTicks && w.diskFault() == zklayout.DiskStalled &&
		slices.ContainsFunc(img.BrokerIDs(), func(id int32) bool { return id != w.self && !img.Diagnosis.Sick(id) })
}

// sendReport passes the broker's report to the controller core, if it has changed. With relist, the partitions that
// it concerns may have.
func (w *watchdog) sendReport(session *zksession.Session, relist bool) {
	if session == nil {
		return
	}
	r := zklayout.Report{Incarnation: session.Incarnation(), Disk: w.diskFault(), Partitions: w.report.Partitions}
	r.Unreached, r.Acknowledged = w.links.findings()
	if relist || r.Disk != w.report.Disk {
		r.Partitions = w.concerned()
	}
	if session != w.reportedIn || !r.Equal(w.report) {
		w.report, w.reportedIn = r, session
		session.Controller.Report(r)
	}
}

// concerned lists the partitions in directories with a fault. It returns nil if that is all or none of them.
func (w *watchdog) concerned() map[zklayout.ID][]int32 {
	healthy := slices.ContainsFunc(w.disks, func(d diskWatch) bool { return d.fault == "" && d.dir.Failure() == nil })
	if w.diskFault() == "" || !healthy || w.wedged {
		return nil
	}
	sick := slices.DeleteFunc(w.All(), func(p *Replica) bool { return w.faultOfDir(p.dir.Load()) == "" })
	if len(sick) > reportedPartitionsMax {
		return nil
	}
	partitions := map[zklayout.ID][]int32{}
	for _, p := range sick {
		partitions[p.key.Topic] = append(partitions[p.key.Topic], p.key.Index)
	}
	for _, indexes := range partitions {
		slices.Sort(indexes)
	}
	return partitions
}

func (w *watchdog) faultOfDir(dir *logdir.Dir) zklayout.DiskFault {
	return w.disks[slices.IndexFunc(w.disks, func(d diskWatch) bool { return d.dir.Label() == dir.Label() })].fault
}

// noteSickness publishes why the broker is sick, and logs its resignation and its return.
func (w *watchdog) noteSickness(img *metadata.Image) {
	why := ""
	if img.Diagnosis.Blamed(w.self) {
		why = "its links to other brokers are cut"
	}
	for _, d := range w.disks {
		if d.fault != "" {
			why = fmt.Sprintf("its data directory %s is on a %s disk", d.dir.Label(), d.fault)
		}
	}
	was := w.Sickness()
	w.vitals.sickness.Store(&why)
	switch {
	case why == was || (why != "" && was != ""):
	case why != "":
		w.vitals.resignations.Add(1)
		w.say(w.log.With("reason", why).Warn, "this broker resigns: healthy in-sync replicas take over, where there are any")
	default:
		w.say(w.log.With("was", was).Info, "this broker is healthy again, and rejoins the in-sync replicas")
	}
}

// say logs on another goroutine, since the log may be on the disk that hangs.
func (w *watchdog) say(log func(string, ...any), message string) { w.wg.Go(func() { log(message) }) }

// Sickness says why the broker leaves leadership to others, or is "".
func (h *Host) Sickness() string {
	if why := h.vitals.sickness.Load(); why != nil {
		return *why
	}
	return ""
}

// Resignations returns how often the broker has become sick.
func (h *Host) Resignations() int64 { return h.vitals.resignations.Load() }

// healthConfig adds to a core's configuration what it needs to deal with sick brokers.
func (h *Host) healthConfig(key logdir.Key, cfg replicastate.Config) replicastate.Config {
	cfg.Fitness = func(broker int32) replicastate.Fitness {
		o := replicastate.Outlook{Broker: h.self, Diagnosis: &h.view.Image().Diagnosis, Unreported: h.vitals.unreported.Load(), Sparing: h.vitals.sparing.Load()}
		return o.Fitness(broker, key.Topic, key.Index)
	}
	cfg.DiagnosisTicks = h.quietTicks() + unreachedTicks + acknowledgeTicks + inTicks(diagnosisSlack)
	cfg.FetchTicks = 2*h.quietTicks() + visitTicks
	return cfg
}
