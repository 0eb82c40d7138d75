package replicahost

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/replication/peer"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicastate"
)

// Fetches show for free that the links between brokers work. Only when fetches go unanswered, or the
// followers fall silent, does the watchdog probe: all brokers at once, so that one report tells the whole story, and
// each until it responds.

const (
	// alarmTicks is the least pause between two rounds of probes, and probeTicks that between two probes of a broker.
	alarmTicks = 10
	probeTicks = 3
	// unreachedTicks is how long probes must fail before a broker is reported.
	unreachedTicks = 20
	// acknowledgeTicks is how long a broker waits before it acknowledges such a report. If it was merely paused, it
	// responds to a probe meanwhile.
	acknowledgeTicks = 10
	// probeVersion is the version of Metadata in a probe. Every release serves it.
	probeVersion = 4
)

// probeState is the state of a link's latest probe.
type probeState = int32

const (
	probeNone probeState = iota
	probeRunning
	probeAnswered
	probeExpels // answered by a broker whose metadata lacks this one
)

// linkWatch is the watchdog's knowledge of the links to other brokers.
type linkWatch struct {
	peers   map[int32]*link
	alarmAt int
}

// link is the way to one registration of another broker.
type link struct {
	zklayout.Registration
	probe    atomic.Int32 // a probeState
	probedAt int
	// probing says that the broker has not responded since the tick silentAt.
	probing  bool
	silentAt int
	expels   bool
	damper   replicastate.Damper
	// unreached says that this broker reports the other. accused counts the ticks for which the other reports this one.
	unreached bool
	accused   int
}

// quietTicks is how long a healthy link may be without a fetch or its response.
func (h *Host) quietTicks() int { return inTicks(h.cfg.ReplicaFetchWaitMax) + 5 }

// FollowerFetched is called for each request of a follower's fetch session. When its result has changed, the session
// shows all its open fetches to their replicas again.
func (h *Host) FollowerFetched() (round int64) {
	if at := h.ticks.Load() + 1; h.vitals.fetchedAt.Load() != at {
		h.vitals.fetchedAt.Store(at)
	}
	return h.vitals.round.Load()
}

// checkLinks advances the probes, and reports whether a new round of them has begun.
func (w *watchdog) checkLinks(img *metadata.Image) (alarm bool) {
	peers := w.links.peers
	maps.DeleteFunc(peers, func(id int32, l *link) bool {
		return img.Brokers[id] == nil || img.Brokers[id].Incarnation != l.Incarnation
	})
	for id, b := range img.Brokers {
		if id != w.self && peers[id] == nil {
			peers[id] = &link{Registration: zklayout.Registration{Broker: id, Incarnation: b.Incarnation}}
		}
	}
	if overdue := w.checkFetchers(); w.now-w.links.alarmAt >= alarmTicks && (overdue || w.followersSilent() || w.unconfirmed >= stuckTicks) {
		alarm, w.links.alarmAt = true, w.now
	}
	accusers := img.Diagnosis.Accusers(w.self)
	for id, l := range peers {
		if alarm && !l.probing {
			l.probing, l.silentAt = true, w.now
		}
		w.advance(img, l)
		l.accused++
		if !slices.Contains(accusers, id) {
			l.accused = 0
		}
	}
	return alarm
}

// checkFetchers reports whether a fetch is overdue. One that was answered counts as a probe, since a
// broker may turn away new connections only.
func (w *watchdog) checkFetchers() (overdue bool) {
	w.fetchers.Lock()
	defer w.fetchers.Unlock()
	for _, f := range w.fetchers.m {
		l := w.links.peers[f.leader]
		if l == nil {
			continue
		}
		if asked := int(f.askedAt.Load()); asked > 0 && w.now-asked >= w.quietTicks() {
			overdue = true
		}
		if l.probing && int(f.answeredAt.Load()) > l.silentAt {
			l.probing = false
		}
	}
	return overdue
}

// followersSilent reports, once, that followers have fetched and have all stopped.
func (w *watchdog) followersSilent() bool {
	at := w.vitals.fetchedAt.Load()
	return at > 0 && w.now-int(at) >= w.quietTicks() && w.vitals.fetchedAt.CompareAndSwap(at, 0)
}

// advance takes the result of a link's probe, and starts the next one.
func (w *watchdog) advance(img *metadata.Image, l *link) {
	switch state := l.probe.Load(); {
	case state == probeAnswered || state == probeExpels:
		l.probing, l.expels = false, state == probeExpels
		l.probe.Store(probeNone)
	case state == probeNone && l.probing && w.now-l.probedAt >= probeTicks:
		l.probedAt = w.now
		l.probe.Store(probeRunning)
		w.wg.Go(func() { l.probe.Store(w.probe(img, l.Broker)) })
	}
	l.expels = l.expels && w.unconfirmed > 0
	silent := l.probing && w.now-l.silentAt >= unreachedTicks && (w.lapsed || !img.Suspected(l.Broker))
	// The report about a broker that was merely paused goes at once, before that broker acknowledges it.
	l.unreached = l.damper.Observe(w.now, silent && img.Diagnosis.Cut(w.self, l.Broker)) || silent
}

// probe asks a broker, on a new connection, which brokers it knows.
func (h *Host) probe(img *metadata.Image, broker int32) probeState {
	ctx, cancel := context.WithTimeout(h.ctx, peer.DialTimeout)
	defer cancel()
	conn, err := h.dialer.DialBroker(ctx, img, broker, "vivarium-probe", peer.ResponseBytesMax)
	if err != nil {
		return probeNone
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, conn.Close)()
	resp, err := conn.Ask(&kmsg.MetadataRequest{Version: probeVersion, Topics: []kmsg.MetadataRequestTopic{}})
	switch {
	case err != nil:
		return probeNone
	case slices.ContainsFunc(resp.(*kmsg.MetadataResponse).Brokers, func(b kmsg.MetadataResponseBroker) bool { return b.NodeID == h.self }):
		return probeAnswered
	}
	return probeExpels
}

// findings returns the links' part of the broker's report.
func (k *linkWatch) findings() (unreached []zklayout.Registration, acknowledged []int32) {
	for id, l := range k.peers {
		if l.unreached {
			unreached = append(unreached, l.Registration)
		}
		if l.accused >= acknowledgeTicks {
			acknowledged = append(acknowledged, id)
		}
	}
	slices.SortFunc(unreached, func(a, b zklayout.Registration) int { return cmp.Compare(a.Broker, b.Broker) })
	slices.Sort(acknowledged)
	return unreached, acknowledged
}

// standing reports whether another broker has dropped this one from its metadata, and whether there are others of which
// none responds.
func (k *linkWatch) standing() (expelled, alone bool) {
	alone = len(k.peers) > 0
	for _, l := range k.peers {
		expelled, alone = expelled || l.expels, alone && l.unreached
	}
	return expelled, alone
}
