package membership

import (
	"cmp"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// What String writes ParseMembership reads, groups and weights included.
func TestParseMembership(t *testing.T) {
	const text = "server.1=a:1:2:participant;0.0.0.0:3\nserver.2=[::1]:1:2:participant\nserver.3=c:1:2|d:1:2:observer;c:3\n" +
		"group.1=1\ngroup.2=2\nweight.2=5\nversion=100000002"
	m, err := ParseMembership(text)
	require.NoError(t, err)
	require.Equal(t, int64(0x100000002), m.Version)
	require.Equal(t, ServerSpec{ID: 2, Peer: "[::1]:1", Election: "[::1]:2", Group: 2, Weight: 5}, m.Servers[1])
	require.True(t, m.Servers[2].Observer)
	again, err := ParseMembership(m.String())
	require.NoError(t, err)
	require.Equal(t, m, again)
	commas, err := ParseMembership(strings.ReplaceAll(text, "\n", ","))
	require.NoError(t, err)
	require.Equal(t, m, commas)
}

func TestParseMembershipRefuses(t *testing.T) {
	for _, text := range []string{
		"", "nonsense", "server.1", "server.x=a:1:2", "server.0=a:1:2", "server.1=a:1:2\nserver.1=a:1:2", "server.1=a:1",
		"server.1=a:1:2:observer", "server.1=a:1:2\nversion=xyz", "server.1=a:1:2\ngroup.1=1:1", "server.1=a:1:2\ngroup.1=x",
		"server.1=a:1:2\ngroup.1=1\nweight.1=-1", "server.1=a:1:2\ncolour.1=red", "server.1=a:1:2\ngroup.0=1", "server.1=a[b:1:2", "server.1=a:1:2;b]:3", strings.Repeat("#", membershipBytesMax+1),
	} {
		_, err := ParseMembership(text)
		require.Error(t, err, "%.50q", text)
	}
}

// An ensemble that serves clients only over TLS grows without a plaintext port.
func TestJoiningNeedsAClientPortOnlyWhereAllHaveOne(t *testing.T) {
	join := &jute.ReconfigRequest{Joining: new("server.2=b:2888:3888")}
	secure, err := ParseMembership("server.1=a:2888:3888")
	require.NoError(t, err)
	grown, err := secure.Apply(join)
	require.NoError(t, err)
	require.Empty(t, grown.Servers[1].Client)

	open, err := ParseMembership("server.1=a:2888:3888;2181")
	require.NoError(t, err)
	_, err = open.Apply(join)
	require.ErrorContains(t, err, "no client port")
}

// boundedBy fails if f allocates more than a multiple of the bytes that it was
// given; what the test itself allocates is in the constant.
func boundedBy(t *testing.T, input int, f func()) {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	require.LessOrEqual(t, after.TotalAlloc-before.TotalAlloc, uint64(1<<20+256*input))
}

// FuzzParseMembership reads configurations, which come from clients and peers:
// no panic, bounded allocation, and what is accepted is written as what reads the same.
func FuzzParseMembership(f *testing.F) {
	f.Add("server.1=a:1:2:participant;0.0.0.0:3\nserver.2=[::1]:1:2\nserver.3=c:1:2|d:1:2:observer;c:3\ngroup.1=1\ngroup.2=2\nweight.2=5\nversion=100000002")
	f.Add("server.1=a:1:2,server.2=b:1:2;3,# comment,,version=ffffffff00000001")
	f.Add("server.2=b:1:2\r\nserver.1=a:1:2;[::1%eth0]:3\nversion=-1")
	f.Add("server.1=a[b:1:2")
	f.Add("server.1=a:1:2\ngroup.0=1\nweight.1=7")
	f.Fuzz(func(t *testing.T, text string) {
		var m Membership
		var err error
		boundedBy(t, len(text), func() { m, err = ParseMembership(text) })
		if err != nil {
			return
		}
		slices.SortFunc(m.Servers, func(a, b ServerSpec) int { return cmp.Compare(a.ID, b.ID) })
		again, err := ParseMembership(m.String())
		require.NoError(t, err, "%q", m.String())
		require.Equal(t, m, again)
	})
}

func TestBareClientPortBelongsToItsServersHost(t *testing.T) {
	for text, shared := range map[string]bool{
		"server.1=a:1:2;2181,server.2=b:1:2;2181":           false,
		"server.1=a:1:2;[::]:2181,server.2=b:1:2;[::]:2181": false,
		"server.1=a:1:2;2181,server.2=a:3:4;2181":           true,
		"server.1=a:1:2;c:2181,server.2=b:1:2;c:2181":       true,
	} {
		m, err := ParseMembership(text)
		require.NoError(t, err)
		require.Equal(t, shared, m.CheckAddresses() != nil, text)
	}
}

func TestParseMembershipOfJoinedFiles(t *testing.T) {
	m, err := ParseMembership("\ufeffserver.1=a:1:2\r\n\ufeffserver.2=b:1:2\r\n")
	require.NoError(t, err)
	require.Len(t, m.Servers, 2)
}
