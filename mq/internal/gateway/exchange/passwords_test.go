//go:build integration

package exchange_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange"
)

// withPasswords runs a cluster whose second listener takes logins, and which keeps a password of ann.
func withPasswords(t *testing.T, logins mq.SASLConfig, mechanism string, fn func(s *stage, g *gateway, log *testlog.Buffer)) {
	log := new(testlog.Buffer)
	withCluster(t, mq.ClusterConfig{Brokers: 1, Servers: 1, Logger: log.Logger(), Listen: func(int32) []mq.Listener {
		return []mq.Listener{{Address: "mq-1:9092"}, {Address: "mq-1:9093", SASL: &logins}}
	}}, func(s *stage) {
		require.NoError(s, s.kafka.SetSCRAMPassword(s.ctx, mq.SCRAMUser{Name: "ann", Mechanism: mechanism}, "ann-secret"))
		s.pass(time.Second)
		fn(s, s.start(), log)
	})
}

func TestRefusedLoginIsOneWarning(t *testing.T) {
	bob := map[string]string{"bob": "bob-secret"}
	for _, c := range []struct {
		logins       mq.SASLConfig
		stored, user string
	}{
		{mq.SASLConfig{Mechanisms: []string{"SCRAM-SHA-512"}}, "SCRAM-SHA-512", "ann"},
		{mq.SASLConfig{}, "SCRAM-SHA-256", "ann"},
		{mq.SASLConfig{PlainUsers: bob}, "SCRAM-SHA-512", "ann"},
		{mq.SASLConfig{PlainUsers: bob}, "SCRAM-SHA-512", "bob"},
		{mq.SASLConfig{SCRAMUsers: bob}, "SCRAM-SHA-512", "bob"},
		{mq.SASLConfig{Mechanisms: []string{"PLAIN"}, PlainUsers: bob}, "SCRAM-SHA-512", "bob"},
	} {
		withPasswords(t, c.logins, c.stored, func(s *stage, g *gateway, log *testlog.Buffer) {
			g.connectAs(c.user, "/")
			for i, user := range []string{c.user, "nobody"} {
				_, err := g.Login(s.ctx, exchange.Credentials{User: user, Password: "wrong"})
				s.refused(exchange.AccessRefused, "Login was refused", err)
				s.pass(time.Second)
				require.Equal(s, i+1, log.Count("level=WARN"), log)
			}
		})
	}
}

func TestChangedPasswordEndsItsConnections(t *testing.T) {
	withPasswords(t, mq.SASLConfig{}, "SCRAM-SHA-512", func(s *stage, g *gateway, _ *testlog.Buffer) {
		setPassword := func(password string) {
			require.NoError(s, s.kafka.SetSCRAMPassword(s.ctx, mq.SCRAMUser{Name: "ann"}, password))
			s.pass(7 * time.Second)
		}
		old := kind{g.connectAs("ann", "/"), true}
		old.declare("q")
		old.consumeAs(exchange.ConsumerSpec{Queue: "q", NoAck: true})
		setPassword("ann-secret")
		old.send("q", "a")
		old.expect("a")

		setPassword("new")
		require.Error(s, old.conn.Context().Err())
		require.Contains(s, old.conn.Cause(nil).Text, "withdrawn")
		require.Error(s, old.Publish(s.ctx, messages("", "q", "b")[0], false))
		old.conn.Close(s.ctx)
		s.awaitZnodes(0, "queues", "connections", "consumers")

		_, err := g.Login(s.ctx, exchange.Credentials{User: "ann", Password: "ann-secret"})
		s.refused(exchange.AccessRefused, "Login was refused", err)
		_, err = g.Login(s.ctx, exchange.Credentials{User: "ann", Password: "new"})
		require.NoError(s, err)
	})
}
