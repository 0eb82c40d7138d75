package clock

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
)

// subject is a clock on a machine of its own, in a bubble.
type subject struct {
	*Clock
	t   *testing.T
	log testlog.Buffer
}

func withClock(t *testing.T, wrong time.Duration, fn func(s *subject)) {
	synctest.Test(t, func(t *testing.T) {
		s, m := &subject{t: t}, NewMachine()
		m.Set(wrong)
		s.Clock = New(m, s.log.Logger())
		fn(s)
	})
}

// hear takes one report from each peer, whose clock is wrong by so much.
func (s *subject) hear(wrong ...time.Duration) {
	for i, d := range wrong {
		s.Hear(int64(i), Report{Machine: uint64(i), Millis: time.Now().Add(d).UnixMilli()})
	}
}

// want checks by how much Now and Safe differ from the true time.
func (s *subject) want(now, safe time.Duration) {
	s.t.Helper()
	r := s.Read()
	require.Equal(s.t, []time.Duration{now, safe}, []time.Duration{time.Until(time.UnixMilli(r.Now)), time.Until(time.UnixMilli(r.Safe))})
}

func TestOneWrongClockIsOutvoted(t *testing.T) {
	for _, wrong := range []time.Duration{200 * time.Hour, -200 * time.Hour, 3 * time.Second} {
		withClock(t, 0, func(s *subject) {
			s.hear(0, 0)
			s.Asked(0)
			before := s.Read()
			s.machine.Set(wrong)
			require.Equal(t, before, s.Read())
			own, _ := s.Offsets()
			require.Equal(t, wrong, own)
			require.Equal(t, 1, s.log.Count("differs from most others"))

			s.machine.Set(0)
			s.hear(wrong, 0)
			require.Equal(t, before, s.Read())
			own, peers := s.Offsets()
			require.Zero(t, own)
			require.Equal(t, map[int64]time.Duration{0: wrong}, peers)
		})
	}
}

func TestMajorityIsFollowedAtOnce(t *testing.T) {
	withClock(t, 0, func(s *subject) {
		s.Asked(0)
		s.hear(time.Hour, time.Hour)
		s.want(time.Hour, time.Hour)
		time.Sleep(10 * time.Minute)
		s.want(0, 0) // the votes have run out
	})
}

func TestProcessHasOneVote(t *testing.T) {
	withClock(t, 0, func(s *subject) {
		s.Asked(0)
		for peer := range int64(3) {
			require.True(t, s.Hear(peer, Report{Machine: 7, Millis: time.Now().Add(time.Hour).UnixMilli()}))
		}
		s.want(0, 0)
	})
	withClock(t, 0, func(s *subject) {
		s.Asked(0)
		s.machine.Set(time.Hour)
		require.False(t, s.Hear(1, s.Report()))
		s.want(time.Hour, 0)
	})
}

func TestWaitAfterAForwardStep(t *testing.T) {
	withClock(t, 0, func(s *subject) {
		s.Asked(0)
		steady := s.Steady()
		s.machine.Set(time.Minute)
		s.want(time.Minute, time.Minute)
		s.machine.Set(time.Hour)
		s.want(time.Hour, time.Minute)
		require.Equal(t, steady, s.Read().Steady)
		s.machine.Set(0)
		s.want(0, 0) // a correction ends the wait

		s.machine.Set(time.Hour)
		s.want(time.Hour, 0)
		time.Sleep(10*time.Minute - time.Second)
		s.machine.Set(2 * time.Hour)
		s.want(2*time.Hour, 0)
		time.Sleep(time.Second)
		s.want(2*time.Hour, 2*time.Hour) // a further step has not prolonged it
		require.Equal(t, 5, s.log.Count("has stepped"))
		require.Equal(t, 2, s.log.Count("retention waits"))
	})
}

func TestStartWithAWrongClock(t *testing.T) {
	withClock(t, time.Hour, func(s *subject) {
		require.Zero(t, s.Read().Safe, "nobody has been asked")
		s.hear(0)
		s.Asked(1)
		s.want(time.Hour, 0)
		s.Asked(0)
		s.want(time.Hour, time.Hour) // nobody can break the tie
		s.hear(0, 0)
		s.want(0, 0)
	})
}

func TestStartBesideSilentPeers(t *testing.T) {
	withClock(t, time.Hour, func(s *subject) {
		s.Asked(2)
		time.Sleep(10*time.Minute - time.Second)
		require.Zero(t, s.Read().Safe)
		require.Zero(t, s.Read().Expiry)
		time.Sleep(time.Second)
		s.want(time.Hour, time.Hour) // the peers may be gone for good
	})
}

func TestTieLastsWhileAPeerIsAbsent(t *testing.T) {
	withClock(t, time.Hour, func(s *subject) {
		s.Asked(1)
		time.Sleep(time.Hour)
		s.hear(0)
		s.want(time.Hour, 0)
		require.Equal(t, time.Now().UnixMilli(), s.Read().Expiry)
	})
}

func TestExpiryOfOneProcessCountsSleep(t *testing.T) {
	withClock(t, 0, func(s *subject) {
		s.Asked(0)
		s.machine.Set(time.Hour)
		require.Equal(t, time.Now().Add(time.Hour).UnixMilli(), s.Read().Expiry)
	})
}

func TestReadAllocatesNothing(t *testing.T) {
	c := New(nil, new(testlog.Buffer).Logger())
	require.Zero(t, testing.AllocsPerRun(100, func() { c.Read() }))
}

func TestParseReport(t *testing.T) {
	want := Report{Machine: 1, Millis: -2}
	b := want.AppendTo(nil)
	require.Equal(t, "\x00\x00\x00\x00\x00\x00\x00\x01\xff\xff\xff\xff\xff\xff\xff\xfe", string(b))
	got, ok := ParseReport(b)
	require.True(t, ok)
	require.Equal(t, want, got)
	for _, bad := range [][]byte{nil, b[1:], Report{Millis: 1 << 62}.AppendTo(nil)} {
		_, ok = ParseReport(bad)
		require.False(t, ok)
	}
}
