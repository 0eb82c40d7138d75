//go:build integration

package zksession

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// begin returns a new session of broker 1, which is not registered yet.
func begin(t *testing.T, e *zktest.Ensemble) *Session {
	cfg := brokercfg.Config{BrokerID: 1, Zookeeper: e.ClientConfig()}.WithDefaults()
	v := NewView(t.Context(), Config{
		Broker:      &cfg,
		Random:      func() *rand.Rand { return rand.New(rand.NewPCG(1, 1)) },
		JoinCluster: func(string) error { return nil },
		Changed:     func(_, _ *metadata.Image, _ []string) {},
	})
	s, err := v.Begin(t.Context())
	require.NoError(t, err)
	t.Cleanup(func() { v.End(true) })
	return s
}

func fence(t *testing.T, s *Session, lock string) Registration {
	_, version, err := s.Fence(t.Context())
	require.NoError(t, err)
	return Registration{Version: version, Lock: lock, Endpoints: []zklayout.Endpoint{{Listener: "PLAINTEXT", Protocol: "PLAINTEXT", Host: "mq", Port: 9092}}}
}

func TestOnlyTheHolderOfTheSameLockReplacesARegistration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
		former, copied, successor := begin(t, e), begin(t, e), begin(t, e)
		require.NoError(t, former.Register(t.Context(), fence(t, former, "a")))
		require.ErrorContains(t, copied.Register(t.Context(), fence(t, copied, "b")), "registered already")
		require.NoError(t, successor.Register(t.Context(), fence(t, successor, "a")))
		require.Greater(t, successor.Incarnation(), former.Incarnation())
	})
}

func TestLaterFenceStopsAnEarlierStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
		first, second := begin(t, e), begin(t, e)
		stale := fence(t, first, "a")
		fence(t, second, "b")
		require.ErrorContains(t, first.Register(t.Context(), stale), "another broker is starting")
	})
}

func TestNewSessionSeesWhatChangedBetweenSessions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
		s := begin(t, e)
		_, err := s.ZK.Create(t.Context(), zklayout.TopicPath("t"), zklayout.EncodeTopic(zklayout.Topic{ID: zklayout.ID{1}, Replicas: [][]int32{{1}}}), zk.Persistent)
		require.NoError(t, err)
		testwait.Until(t, "the image has the topic", func() bool { return s.view.Image().Topics.Get("t") != nil })

		s.view.End(true)
		require.NoError(t, e.Connect().Delete(t.Context(), zklayout.TopicPath("t"), zk.AnyVersion))
		require.NotNil(t, s.view.Image().Topics.Get("t"))
		_, err = s.view.Begin(t.Context())
		require.NoError(t, err)
		require.Nil(t, s.view.Image().Topics.Get("t"))
	})
}

func TestRestoredChrootCannotRedirectACluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
		c := e.Connect()
		_, err := c.Create(t.Context(), zklayout.ChrootPath, []byte("/kafka"), zk.Persistent)
		require.NoError(t, err)
		chroot, err := RestoredChroot(t.Context(), c)
		require.NoError(t, err)
		require.Equal(t, "/kafka", chroot)

		begin(t, e)
		chroot, err = RestoredChroot(t.Context(), c)
		require.NoError(t, err)
		require.Empty(t, chroot)
	})
}
