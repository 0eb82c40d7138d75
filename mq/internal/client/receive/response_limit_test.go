package receive

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestResponseLimitFollowsTheLink(t *testing.T) {
	const kib = 1 << 10
	b := newApacheBroker(t)
	b.s.lockDuration = 300 * second // counts as 32 s
	for _, step := range []struct {
		why   string
		bytes int
		took  int64
		limit int
	}{
		{"small responses prove nothing", 10 * kib, millisecond, 512 * kib},
		{"a quick response doubles the limit", 512 * kib, 4 * second, 1024 * kib},
		{"a small one keeps it", kib, millisecond, 1024 * kib},
		{"so does one that is neither quick nor slow", 1024 * kib, 8 * second, 1024 * kib},
		{"a message may exceed the limit", 3000 * kib, second, 6000 * kib},
		{"the limit has a maximum", 6000 * kib, second, 8192 * kib},
		{"a long poll keeps it", 0, 120 * second, 8192 * kib},
		{"a slow response lowers it", 8192 * kib, 16 * second, 2048 * kib},
		{"the limit has a minimum", 2048 * kib, 30 * second, 512 * kib},
		{"it grows again", 512 * kib, second, 1024 * kib},
	} {
		b.s.adjustResponseLimit(step.bytes, step.took)
		require.Equal(t, step.limit, b.s.responseLimit(), step.why)
	}

	b.s.Disconnect(0, nil)
	require.Equal(t, 512*kib, b.s.responseLimit(), "a response may have been too large to arrive")
}

func TestFullResponseShowsABacklog(t *testing.T) {
	for bytes, want := range map[int]bool{1000: false, responseBytesMin * 3 / 4: true} {
		r := New(0, Config{Handlers: 8, Concurrency: 8, InFlightMax: 8, OnVivarium: true})
		r.AddMember(0)
		r.Route(0, 0, Topic{Partitions: []Placement{{Leader: 1}}})
		s := r.NextEvent().Session
		s.Connect(false)
		req := s.NextRequest(0)
		require.Equal(t, responseBytesMin, req.Bytes)

		require.Nil(t, s.Apply(0, req, &Response{LockMillis: lockMillis, Leases: []*Lease{{}}, Bytes: bytes}))
		require.Equal(t, want, s.ExpectsBacklog())
	}
}
