//go:build integration

package health

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// imageOf returns an image of brokers 1, 2 and 3 with these reports.
func imageOf(reports map[int32]zklayout.Report) *metadata.Image {
	return &metadata.Image{
		Brokers:   map[int32]*metadata.Broker{1: {}, 2: {}, 3: {}},
		Diagnosis: zklayout.Diagnose(reports, map[int32]int64{1: 0, 2: 0, 3: 0}),
	}
}

// testLinks is broker 1's linkWatch. Its probes end at once; a broker without an entry in responses is silent.
type testLinks struct {
	linkWatch
	now, probes int
	img         *metadata.Image
	session     sessionStatus
	responses   map[int32]probeState
}

func newTestLinks(responses map[int32]probeState) *testLinks {
	l := &testLinks{now: 100, img: imageOf(nil), responses: responses}
	l.linkWatch = linkWatch{
		self: 1, quietTicks: 10, peers: map[int32]*link{}, spawn: func(fn func()) { fn() },
		probe: func(_ *metadata.Image, broker int32) probeState {
			l.probes++
			return l.responses[broker]
		},
	}
	return l
}

// run lets ticks pass, and returns the brokers that are then reported as unreached.
func (l *testLinks) run(ticks int, fetchers ...Fetcher) (brokers []int32) {
	for range ticks {
		l.now++
		l.check(l.now, l.img, fetchers, l.session)
	}
	unreached, _ := l.findings()
	for _, r := range unreached {
		brokers = append(brokers, r.Broker)
	}
	return brokers
}

var overdueFetch = Fetcher{Leader: 2, RequestedAt: 1}

func TestHealthyLinksAreNotProbed(t *testing.T) {
	l := newTestLinks(nil)
	for range 20 {
		l.fetchedAt.Store(int64(l.now))
		require.Empty(t, l.run(5, Fetcher{Leader: 2, RequestedAt: l.now}))
	}
	require.Zero(t, l.probes)
}

func TestSilentBrokerIsReportedUntilItResponds(t *testing.T) {
	l := newTestLinks(map[int32]probeState{3: probeAnswered})
	require.Empty(t, l.run(unreachedTicks, overdueFetch))
	require.Equal(t, []int32{2}, l.run(1))

	l.responses[2] = probeAnswered
	require.Empty(t, l.run(probeTicks+1))
}

func TestFetchResponseCountsAsAProbe(t *testing.T) {
	l := newTestLinks(nil)
	l.run(2, overdueFetch)
	require.Equal(t, []int32{3}, l.run(unreachedTicks, Fetcher{Leader: 2, RespondedAt: l.now}))
}

func TestSilentFollowersCauseOneRoundOfProbes(t *testing.T) {
	l := newTestLinks(map[int32]probeState{2: probeAnswered, 3: probeAnswered})
	l.fetchedAt.Store(int64(l.now))
	require.Empty(t, l.run(100))
	require.Equal(t, 2, l.probes)
}

func TestReportEndsWithTheBrokersIncarnation(t *testing.T) {
	l := newTestLinks(nil)
	require.Equal(t, []int32{2, 3}, l.run(unreachedTicks+1, overdueFetch))
	_, alone := l.isolation()
	require.True(t, alone)

	l.img.Brokers[2].Incarnation++
	require.Equal(t, []int32{3}, l.run(1))
	_, alone = l.isolation()
	require.False(t, alone)
}

func TestReportIsAcknowledgedAfterAWait(t *testing.T) {
	l := newTestLinks(nil)
	l.img = imageOf(map[int32]zklayout.Report{3: {Unreached: []zklayout.Registration{{Broker: 1}}}})
	l.run(acknowledgeTicks - 1)
	_, acknowledged := l.findings()
	require.Empty(t, acknowledged)

	l.run(1)
	_, acknowledged = l.findings()
	require.Equal(t, []int32{3}, acknowledged)
}

func TestConfirmedSessionOutweighsAnotherBrokersMetadata(t *testing.T) {
	l := newTestLinks(map[int32]probeState{2: probeUnlisted})
	l.session.unconfirmed = stuckTicks
	l.run(2)
	unlisted, _ := l.isolation()
	require.True(t, unlisted)

	l.session.unconfirmed = 0
	l.run(1)
	unlisted, _ = l.isolation()
	require.False(t, unlisted)
}
