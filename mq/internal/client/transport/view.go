package transport

import (
	"cmp"
	"net"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// Successive Metadata responses may come from different brokers, so a later response may be older than the view. This
// file merges responses so that the view does not go back in time. A rewind is a response that would take a partition
// back to an older leader epoch, or a recreated topic back to its former id.

// epochRewindsMax is how many rewinds in a row are ignored before the client believes them. In a cluster without topic
// ids, a lower epoch may mean that the topic was deleted and created again.
const epochRewindsMax = 5

// View is the cluster's metadata at one moment. It is shared, and nothing in it may be modified.
type View struct {
	ClusterID  string           // empty: not known
	Controller int32            // broker id; -1: none
	Brokers    map[int32]string // addresses by broker id
	Topics     Topics           // those given to Cluster.Track
}

// Topic is a topic's metadata. A topic that does not exist has an ErrorCode and no partitions.
type Topic struct {
	ID         [16]byte
	ErrorCode  int16
	Partitions []Partition
	rewinds    []int    // by partition: how many rewinds were ignored in a row; 0 if the last response was accepted
	formerID   [16]byte // of the last topic that had this name before, if the client has seen one
}

func (t *Topic) equal(other *Topic) bool {
	sameTopic := other != nil && t.ID == other.ID && t.ErrorCode == other.ErrorCode
	return sameTopic && slices.Equal(t.rewinds, other.rewinds) && slices.EqualFunc(t.Partitions, other.Partitions, func(p, q Partition) bool {
		sameReplicas := slices.Equal(p.Replicas, q.Replicas) && slices.Equal(p.ISR, q.ISR) && slices.Equal(p.Offline, q.Offline)
		return p.Leader == q.Leader && p.LeaderEpoch == q.LeaderEpoch && sameReplicas
	})
}

// Partition is a partition's metadata. It converts to mq.PartitionInfo, which documents the fields.
type Partition struct {
	Partition, Leader, LeaderEpoch int32
	Replicas, ISR, Offline         []int32
}

// Leader returns a partition's leader and leader epoch. ok is false if the partition is unknown or has no live leader.
func (v *View) Leader(topic string, partition int32) (id, epoch int32, ok bool) {
	t := v.Topics.Get(topic)
	if t == nil || partition < 0 || int(partition) >= len(t.Partitions) {
		return -1, -1, false
	}
	p := &t.Partitions[partition]
	_, known := v.Brokers[p.Leader]
	return p.Leader, p.LeaderEpoch, p.Leader >= 0 && known
}

// Addr returns the address host:port of a broker that a response names.
func Addr(host string, port int32) string { return net.JoinHostPort(host, strconv.Itoa(int(port))) }

// merge returns the view that follows v after a response. Topics that the response does not change keep their *Topic.
// stale reports that the response has an older leader epoch than v. Then the rest of the response is stale too, so v's
// controller and the leaders that v names stay.
func (v *View) merge(resp *kmsg.MetadataResponse) (next *View, stale bool) {
	next = &View{
		ClusterID: v.ClusterID, Controller: resp.ControllerID,
		Brokers: make(map[int32]string, len(resp.Brokers)), Topics: v.Topics,
	}
	if resp.ClusterID != nil {
		next.ClusterID = *resp.ClusterID
	}
	for _, b := range resp.Brokers {
		next.Brokers[b.NodeID] = Addr(b.Host, b.Port)
	}

	for i := range resp.Topics {
		t := &resp.Topics[i]
		if t.Topic == nil {
			continue
		}
		old := v.Topics.Get(*t.Topic)
		merged := mergeTopic(old, t)
		if !merged.equal(old) {
			next.Topics = next.Topics.With(*t.Topic, merged)
		}
		if len(t.Partitions) == 0 { // a response without partitions has no epochs that could be stale
			continue
		}
		for partition, rewinds := range merged.rewinds {
			if rewinds > 0 {
				stale = true
				next.keepBroker(v, merged.Partitions[partition].Leader)
			}
		}
	}

	if stale {
		next.keepBroker(v, v.Controller)
		if next.Brokers[v.Controller] != "" {
			next.Controller = v.Controller
		}
	}
	return next, stale
}

// keepBroker adds a broker of an earlier view if v lacks it.
func (v *View) keepBroker(earlier *View, id int32) {
	if addr, known := earlier.Brokers[id]; known && v.Brokers[id] == "" {
		v.Brokers[id] = addr
	}
}

// mergeTopic returns a topic's state after a response. No partition goes back to an older leader epoch (KIP-320),
// because the response may come from a broker with stale metadata.
func mergeTopic(old *Topic, t *kmsg.MetadataResponseTopic) *Topic {
	// A topic that the client may no longer describe keeps its leaders too. They tell producers the reason, whereas
	// records without a leader would only time out.
	denied := kerr.Code(t.ErrorCode) == kerr.TopicAuthorizationFailed
	partitionsUnknown := len(t.Partitions) == 0 && (TemporaryTopicError(t.ErrorCode) || denied)
	if old != nil && partitionsUnknown {
		kept := *old
		kept.ErrorCode = t.ErrorCode
		return &kept
	}

	next := &Topic{ID: t.TopicID, ErrorCode: t.ErrorCode, Partitions: Partitions(t)}
	next.rewinds = make([]int, len(next.Partitions))
	if old == nil {
		return next
	}
	if old.ID != next.ID {
		return replaceTopic(old, next)
	}

	next.formerID = old.formerID
	hasID := next.ID != [16]byte{} // then the topic is certainly the same, and its epochs never fall
	for i := range min(len(old.Partitions), len(next.Partitions)) {
		epoch := next.Partitions[i].LeaderEpoch
		rewound := epoch >= 0 && epoch < old.Partitions[i].LeaderEpoch
		if !rewound {
			continue
		}
		if hasID || old.rewinds[i] < epochRewindsMax {
			next.Partitions[i] = old.Partitions[i]
			next.rewinds[i] = old.rewinds[i] + 1
		}
	}
	return next
}

// replaceTopic returns a topic's state after a response with another topic id. Usually the topic was deleted or
// recreated. But a return to the former id suggests a broker with stale metadata, and would make consumers start over.
// Such a response is ignored, and counted as a rewind of every partition.
func replaceTopic(old, next *Topic) *Topic {
	wentBack := next.ID == old.formerID && next.ID != [16]byte{}
	ignore := wentBack && len(old.rewinds) > 0 && old.rewinds[0] < epochRewindsMax
	if !ignore {
		next.formerID = cmp.Or(old.ID, old.formerID)
		return next
	}
	kept := *old
	kept.rewinds = slices.Repeat([]int{old.rewinds[0] + 1}, len(old.rewinds))
	return &kept
}

// Partitions returns the partitions of a topic in a response, indexed by number. If the numbers have gaps, the result
// is no longer than the response's list, and the missing partitions have no leader.
func Partitions(t *kmsg.MetadataResponseTopic) []Partition {
	n := int32(0)
	for i := range t.Partitions {
		n = max(n, t.Partitions[i].Partition+1)
	}
	partitions := make([]Partition, min(int(n), len(t.Partitions)))
	for i := range partitions {
		partitions[i] = Partition{Partition: int32(i), Leader: -1, LeaderEpoch: -1}
	}
	for i := range t.Partitions {
		if p := &t.Partitions[i]; p.Partition >= 0 && int(p.Partition) < len(partitions) {
			partitions[p.Partition] = Partition{p.Partition, p.Leader, p.LeaderEpoch, p.Replicas, p.ISR, p.OfflineReplicas}
		}
	}
	return partitions
}

// TemporaryTopicError reports whether a topic's error code in a Metadata response says nothing about its partitions.
func TemporaryTopicError(code int16) bool {
	return kerr.Code(code) != kerr.UnknownTopicOrPartition && kerr.Code(code).Retriable()
}
