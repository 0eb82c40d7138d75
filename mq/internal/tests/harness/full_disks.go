package harness

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// FullDisks is a cluster whose disks a test fills. The topic "ballast" is on all of them.
type FullDisks struct {
	*QueueTest
	Brokers *mqtest.Cluster
}

// WithFullDisks runs fn in a bubble with a cluster whose disks still have space.
func WithFullDisks(t *testing.T, brokers int, fn func(t *FullDisks)) {
	synctest.Test(t, func(t *testing.T) {
		c := mqtest.Start(t, mq.ClusterConfig{Brokers: brokers})
		d := &FullDisks{&QueueTest{T: t, Ctx: t.Context(), Cluster: c.Cluster, Client: c.Connect()}, c}
		require.NoError(t, d.Client.CreateTopic(d.Ctx, mq.TopicSpec{Name: "ballast", Assignment: [][]int32{c.IDs()}}))
		fn(d)
	})
}

// Fill takes the free space of some brokers' disks, and writes until they have noticed.
func (t *FullDisks) Fill(ids ...int32) {
	for _, id := range ids {
		t.Brokers.FillDisk(id)
	}
	producer := Must(t.Client.NewProducer(mq.ProducerConfig{}))
	defer producer.Close()
	for _, id := range ids {
		testwait.Until(t, "the disk is full", func() bool {
			_ = producer.SendSync(t.Ctx, &mq.Record{Topic: "ballast", Value: Noise(300 << 10)}) // too few replicas may be left
			return t.Cluster.Broker(id).Health() != nil
		})
	}
}

// Heal gives every disk its space back.
func (t *FullDisks) Heal() {
	for _, id := range t.Brokers.IDs() {
		t.Brokers.HealDisk(id)
	}
}

// Declared returns a queue that the brokers know already.
func (t *FullDisks) Declared(cfg mq.QueueConfig) *mq.Queue {
	q := t.Queue(cfg)
	require.NoError(t, q.Declare(t.Ctx))
	return q
}
