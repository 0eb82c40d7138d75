package mq

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
)

// through returns a client that has a connection to one node only.
func (m *machines) through(id int32) *Client {
	c := surely(Connect(m.ctx, ClientConfig{Seeds: []string{m.cfg.Hosts[id-1]}, Network: m.network}))
	m.Cleanup(func() { _ = c.Close() })
	return c
}

// cutOff cuts a node off from the other two, and waits until it sends its clients away and the others have dropped it.
func (m *machines) cutOff(id int32) {
	m.network.Isolate(m.cfg.Hosts[id-1], m.cfg.Hosts...)
	for other := int32(1); other <= 3; other++ {
		c := m.through(other)
		testwait.Until(m.T, "the node is still listed", func() bool {
			resp, err := c.RoundTrip(m.ctx, other, &kmsg.MetadataRequest{Version: 1})
			return (err == nil && len(resp.(*kmsg.MetadataResponse).Brokers) == 2) || len(c.cluster.View().Brokers) == 2
		})
	}
}

// No request of these clients has failed, so nothing has told them that the controller was replaced.
func TestIdleClientsLeaveACutOffController(t *testing.T) {
	withMachines(t, func(m *machines) {
		m.start(1, 2, 3)
		m.ready(1, 2, 3)
		sick := surely(m.through(1).Cluster(m.ctx)).Controller
		var idle [6]*Client
		for i := range idle {
			idle[i] = m.through(sick)
		}
		m.cutOff(sick)

		ctx, cancel := context.WithTimeout(m.ctx, 5*time.Second)
		defer cancel()
		// Clients of other libraries look for the new controller after this error.
		resp := surely(idle[0].RoundTrip(ctx, sick, &kmsg.DeleteTopicsRequest{TopicNames: []string{"t"}}))
		require.Equal(m, ErrNotController, Error(resp.(*kmsg.DeleteTopicsResponse).Topics[0].ErrorCode))

		require.NoError(m, idle[1].CreateTopic(ctx, TopicSpec{Name: "t"}))
		require.NoError(m, idle[2].AlterQuotas(ctx, QuotaEntity{User: "ann"}, ConfigChange{Name: "producer_byte_rate", Value: "1000"}))
		synctest.Wait() // both healthy brokers know
		require.Len(m, surely(idle[3].Quotas(ctx)), 1)
		require.Len(m, surely(idle[4].Topics(ctx)), 1)
		require.NotEmpty(m, surely(idle[5].DescribeTopicConfigs(ctx, "t")))
	})
}

// The topic is created before the sick node's session ends. That node is its first leader, and never hears of it.
func TestRecordsWaitForTheSuccessorOfALeaderWithoutItsTopic(t *testing.T) {
	withMachines(t, func(m *machines) {
		m.cfg.Broker.ZookeeperSessionTimeout = 12 * time.Second
		m.start(1, 2, 3)
		m.ready(1, 2, 3)
		controller := surely(m.through(1).Cluster(m.ctx)).Controller
		c, sick := m.through(controller), controller%3+1
		if m.nodes[sick].Server().Status().Leader == int64(sick) { // an election would interrupt the creation
			sick = sick%3 + 1
		}
		m.network.Isolate(m.cfg.Hosts[sick-1], m.cfg.Hosts...)
		require.NoError(m, c.CreateTopic(m.ctx, TopicSpec{Name: "t", Assignment: [][]int32{{sick, controller}}}))
		require.NoError(m, surely(c.NewProducer(ProducerConfig{})).SendSync(m.ctx, &Record{Topic: "t"}))
	})
}
