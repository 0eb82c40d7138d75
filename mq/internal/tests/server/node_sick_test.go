//go:build integration

package server_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/tests/harness"
)

// clientThrough returns a client that has a connection to one node only.
func clientThrough(m *harness.Machines, id int32) *mq.Client {
	c := harness.Must(mq.Connect(m.Ctx, mq.ClientConfig{Seeds: []string{m.Config.Hosts[id-1]}, Network: m.Network}))
	m.Cleanup(func() { _ = c.Close() })
	return c
}

// cutOff cuts a node off from the other two, and waits until it sends its clients away and the others have dropped it.
func cutOff(m *harness.Machines, id int32) {
	m.Network.Isolate(m.Config.Hosts[id-1], m.Config.Hosts...)
	for other := int32(1); other <= 3; other++ {
		c := clientThrough(m, other)
		testwait.Until(m.T, "the node is still listed", func() bool {
			resp, err := c.RoundTrip(m.Ctx, other, &kmsg.MetadataRequest{Version: 1})
			if err != nil {
				return other == id && errors.Is(err, mq.ErrBrokerNotAvailable) // the client no longer knows the node
			}
			return len(resp.(*kmsg.MetadataResponse).Brokers) == 2
		})
	}
}

// No request of these clients has failed, so nothing has told them that the controller was replaced.
func TestIdleClientsLeaveACutOffController(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Start(1, 2, 3)
		awaitReady(m, 1, 2, 3)
		sick := harness.Must(clientThrough(m, 1).Cluster(m.Ctx)).Controller
		var idle [6]*mq.Client
		for i := range idle {
			idle[i] = clientThrough(m, sick)
		}
		cutOff(m, sick)

		ctx, cancel := context.WithTimeout(m.Ctx, 5*time.Second)
		defer cancel()
		// Clients of other libraries look for the new controller after this error.
		resp := harness.Must(idle[0].RoundTrip(ctx, sick, &kmsg.DeleteTopicsRequest{TopicNames: []string{"t"}}))
		require.Equal(m, mq.ErrNotController, mq.Error(resp.(*kmsg.DeleteTopicsResponse).Topics[0].ErrorCode))

		require.NoError(m, idle[1].CreateTopic(ctx, mq.TopicSpec{Name: "t"}))
		require.NoError(m, idle[2].AlterQuotas(ctx, mq.QuotaEntity{User: "ann"}, mq.ConfigChange{Name: "producer_byte_rate", Value: "1000"}))
		synctest.Wait() // both healthy brokers know
		require.Len(m, harness.Must(idle[3].Quotas(ctx)), 1)
		require.Len(m, harness.Must(idle[4].Topics(ctx)), 1)
		require.NotEmpty(m, harness.Must(idle[5].DescribeTopicConfigs(ctx, "t")))
	})
}

// The topic is created before the sick node's session ends. That node is its first leader, and never hears of it.
func TestRecordsWaitForTheSuccessorOfALeaderWithoutItsTopic(t *testing.T) {
	harness.WithMachines(t, func(m *harness.Machines) {
		m.Config.Broker.ZookeeperSessionTimeout = 12 * time.Second
		m.Start(1, 2, 3)
		awaitReady(m, 1, 2, 3)
		controller := harness.Must(clientThrough(m, 1).Cluster(m.Ctx)).Controller
		c, sick := clientThrough(m, controller), controller%3+1
		if m.Nodes[sick].Server().Status().Leader == int64(sick) { // an election would interrupt the creation
			sick = sick%3 + 1
		}
		m.Network.Isolate(m.Config.Hosts[sick-1], m.Config.Hosts...)
		require.NoError(m, c.CreateTopic(m.Ctx, mq.TopicSpec{Name: "t", Assignment: [][]int32{{sick, controller}}}))
		require.NoError(m, harness.Must(c.NewProducer(mq.ProducerConfig{})).SendSync(m.Ctx, &mq.Record{Topic: "t"}))
	})
}
