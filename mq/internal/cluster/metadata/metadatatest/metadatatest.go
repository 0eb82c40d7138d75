package metadatatest

import (
	"crypto/sha256"
	"slices"
	"sync"
	"testing"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// Cluster holds the znodes of a cluster. Its methods may be called while other goroutines call Image.
type Cluster struct {
	t testing.TB

	mu       sync.Mutex
	builder  *metadata.Builder
	zxid     int64
	versions map[string]int32
}

// New returns a cluster with these brokers, of which the first is the controller.
func New(t testing.TB, brokers ...int32) *Cluster {
	c := &Cluster{t: t, builder: metadata.NewBuilder(), versions: map[string]int32{}}
	for _, id := range brokers {
		c.Set(zklayout.BrokerPath(id), zklayout.EncodeBroker(zklayout.Broker{Endpoints: []zklayout.Endpoint{{Listener: "PLAINTEXT", Protocol: "PLAINTEXT", Host: "mq", Port: 9092}}}))
	}
	c.SetController(brokers[0])
	return c
}

// Set creates or changes a znode.
func (c *Cluster) Set(path string, data []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.zxid++
	err := c.builder.Set(metadata.Node{Path: path, Data: data, Czxid: c.zxid, Mzxid: c.zxid, Owner: c.zxid, Version: c.versions[path]})
	if err != nil {
		c.t.Fatal(err)
	}
	c.versions[path]++
}

// Remove deletes a znode.
func (c *Cluster) Remove(path string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.builder.Remove(path)
}

// SetController makes a broker the controller.
func (c *Cluster) SetController(id int32) {
	c.Set(zklayout.ControllerPath, zklayout.EncodeController(zklayout.ControllerEntry{Broker: id}))
}

// AddTopic creates a topic whose partitions all have these replicas in sync.
func (c *Cluster) AddTopic(name string, partitions int32, replicas ...int32) {
	sum := sha256.Sum256([]byte(name))
	topic := zklayout.Topic{ID: zklayout.ID(sum[:]), Replicas: slices.Repeat([][]int32{replicas}, int(partitions))}
	c.Set(zklayout.TopicPath(name), zklayout.EncodeTopic(topic))
	for i := range partitions {
		c.SetISR(name, i, replicas...)
	}
}

// SetISR sets the ISR of a partition. Its first member leads.
func (c *Cluster) SetISR(topic string, partition int32, isr ...int32) {
	c.Set(zklayout.StatePath(topic, partition), zklayout.EncodeState(zklayout.PartitionState{Leader: isr[0], ISR: isr}))
}

// Image returns the image of the current znodes.
func (c *Cluster) Image() *metadata.Image {
	c.mu.Lock()
	defer c.mu.Unlock()
	img, _ := c.builder.Image()
	return img
}
