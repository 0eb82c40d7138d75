package metadata

import (
	"cmp"
	"net/url"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/hashtrie"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// Image is the cluster at one moment, as ZooKeeper shows it. It is immutable.
type Image struct {
	// ClusterID is /cluster/id; empty before it is there.
	ClusterID string
	// Controller is the broker that holds /controller, zklayout.NoLeader if none does.
	Controller int32
	// Brokers are the live brokers.
	Brokers map[int32]*Broker
	// Drained are the brokers, live or not, that a client has drained since their last start.
	Drained map[int32]bool
	// Topics by name; those without a readable assignment are left out.
	Topics Topics
	// Deleting are the topics whose deletion was asked for.
	Deleting map[string]bool
	// Tombstones of deleted topics.
	Tombstones map[zklayout.ID]*Tombstone
	// Features holds each broker's supported features, whether it is alive or not.
	Features map[int32]zklayout.Features
	// BrokerConfigs are the dynamic configurations under /config/brokers by entity.
	BrokerConfigs map[string]map[string]string
	// Diagnosis says which live brokers cannot serve, because their disks or their links to other brokers fail.
	Diagnosis zklayout.Diagnosis
	// Digest is the same on all brokers whose images are made of the same versions of the same znodes. 0: not known.
	Digest uint64
	Security

	byID hashtrie.Map[zklayout.ID, *Topic]
	// suspicions are the incarnations that /brokers/suspicions names, by broker. An incarnation numbers one
	// registration of a broker, so a suspicion lapses when the broker registers again.
	suspicions map[int32]int64
	// groupConfigs are the configurations under /config/groups by entity: the group's escaped name.
	groupConfigs              hashtrie.Map[string, *groupConfig]
	groupNameBytes            int // the total length of the keys of groupConfigs
	revision, brokersRevision Revision
}

// groupConfig is a group's own configuration, with the mzxid of its znode.
type groupConfig struct {
	values map[string]string
	mzxid  int64
}

// Broker is a live broker.
type Broker struct {
	ID int32
	zklayout.Broker
	// Owner is the session that registered it; Czxid is its broker epoch.
	Owner, Czxid int64
}

// Endpoint returns the broker's endpoint on a listener.
func (b *Broker) Endpoint(listener string) (zklayout.Endpoint, bool) {
	i := slices.IndexFunc(b.Endpoints, func(e zklayout.Endpoint) bool { return e.Listener == listener })
	if i < 0 {
		return zklayout.Endpoint{}, false
	}
	return b.Endpoints[i], true
}

// Topic is a topic with its partitions, 0 to len(Partitions)-1.
type Topic struct {
	Name string
	ID   zklayout.ID
	// Created is when it was created, in milliseconds by the ensemble's clock.
	Created int64
	// Czxid is greater than that of every earlier topic of this name.
	Czxid int64
	// Version is the data version of the znode that holds the assignment.
	Version    int32
	Partitions []Partition
	// Adding and Removing are the replicas that reassignments add and remove, by partition.
	Adding, Removing map[int32][]int32
	// FactorOrigin and GrownFrom are those of zklayout.Topic.
	FactorOrigin zklayout.FactorOrigin
	GrownFrom    int
	// Config is the topic's own configuration; never nil.
	Config map[string]string
	// ConfigMissing says that the znode of Config does not exist, or has a value that cannot be read.
	ConfigMissing bool
}

// Factor is how many replicas a partition has, without those that are being added.
func (t *Topic) Factor(partition int32) int {
	return len(t.Partitions[partition].Replicas) - len(t.Adding[partition])
}

// Partition is a partition's assignment and state.
type Partition struct {
	Replicas []int32
	// State is meaningful if HasState is true.
	State zklayout.PartitionState
	// Version is the data version of the state znode, -1 if it is not there yet.
	Version int32
}

// HasState reports whether the partition's state znode exists.
func (p *Partition) HasState() bool { return p.Version >= 0 }

// Leader is the partition's leader if it is alive and has begun to serve, else zklayout.NoLeader.
func (img *Image) Leader(p *Partition) int32 {
	// Pending is the reason why an elected leader does not serve yet.
	if !p.HasState() || img.Brokers[p.State.Leader] == nil || p.State.Pending != "" {
		return zklayout.NoLeader
	}
	return p.State.Leader
}

// Tombstone is a deleted topic, with the brokers that have deleted its data.
type Tombstone struct {
	zklayout.Tombstone
	Confirmed map[int32]bool
}

// GroupConfig returns a group's own configuration, or nil.
func (img *Image) GroupConfig(group string) map[string]string {
	if c := hashtrie.Get(img.groupConfigs, zklayout.GroupEntity(group)); c != nil {
		return c.values
	}
	return nil
}

// GroupVersion returns a number that changes whenever a group's own configuration does. It is 0 without one.
func (img *Image) GroupVersion(group string) int64 {
	if c := hashtrie.Get(img.groupConfigs, zklayout.GroupEntity(group)); c != nil {
		return c.mzxid
	}
	return 0
}

// Revision identifies a version of part of an image. If two images have the same revision, that part is equal. Only the
// pointer's identity matters.
type Revision *byte

func newRevision() Revision { return new(byte) }

// BrokersRevision returns the revision of Brokers, Features and BrokerConfigs.
func (img *Image) BrokersRevision() Revision { return img.brokersRevision }

// Revision returns the revision of the whole image. Unlike a pointer to the image, it keeps no memory alive.
func (img *Image) Revision() Revision { return img.revision }

// ChangedGroups returns the sorted groups whose configurations may differ from those in another image.
func (img *Image) ChangedGroups(other *Image) (groups []string) {
	for entity := range hashtrie.Changed(img.groupConfigs, other.groupConfigs) {
		if group, err := url.PathUnescape(entity); err == nil {
			groups = append(groups, group)
		}
	}
	slices.Sort(groups)
	return slices.Compact(groups)
}

// ChangedTopics returns the sorted names of the topics that may differ in another image. It ignores topics without
// an id.
func (img *Image) ChangedTopics(other *Image) (names []string) {
	for id := range hashtrie.Changed(img.byID, other.byID) {
		names = append(names, cmp.Or(img.TopicByID(id), other.TopicByID(id)).Name)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// TopicByID returns the topic with this id, or nil.
func (img *Image) TopicByID(id zklayout.ID) *Topic { return hashtrie.Get(img.byID, id) }

// Topic returns a topic's id and how many partitions it has; false if there is none of this name.
func (img *Image) Topic(name string) (id zklayout.ID, partitions int, ok bool) {
	t := img.Topics.Get(name)
	if t == nil {
		return id, 0, false
	}
	return t.ID, len(t.Partitions), true
}

// Partition returns a partition, or nil.
func (img *Image) Partition(topic string, partition int32) *Partition {
	t := img.Topics.Get(topic)
	if t == nil || partition < 0 || int(partition) >= len(t.Partitions) {
		return nil
	}
	return &t.Partitions[partition]
}

// BrokerIDs returns the live brokers, ascending.
func (img *Image) BrokerIDs() []int32 {
	ids := make([]int32, 0, len(img.Brokers))
	for id := range img.Brokers {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	return ids
}

// TopicNames returns the topics' names, ascending.
func (img *Image) TopicNames() []string {
	names := make([]string, 0, img.Topics.Len())
	for name := range img.Topics.Keys() {
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

// Pass returns the correlation id with which other brokers open a connection to this broker, to get one of the
// connection slots that it withholds from clients. The id derives from the broker's session id, which no response to a
// client reveals.
func (img *Image) Pass(broker int32) int32 {
	if b := img.Brokers[broker]; b != nil {
		const base = 1 << 29 // far from an overflow, and from the ids with which clients begin
		return base + int32(uint64(b.Owner)%base)
	}
	return 1
}

// ConfiguredGroups returns the groups that have a configuration of their own, in order.
func (img *Image) ConfiguredGroups() (groups []string) {
	for entity := range hashtrie.All(img.groupConfigs) {
		if group, err := url.PathUnescape(entity); err == nil && len(img.GroupConfig(group)) > 0 {
			groups = append(groups, group)
		}
	}
	slices.Sort(groups)
	return slices.Compact(groups)
}

// CountGroupConfigs returns how many groups have a configuration, and the bytes of their znodes' names.
func (img *Image) CountGroupConfigs() (groups, nameBytes int) {
	return hashtrie.Len(img.groupConfigs), img.groupNameBytes
}

// Suspected reports whether a registered broker is presumed dead because it refuses connections.
func (img *Image) Suspected(id int32) bool {
	incarnation, ok := img.suspicions[id]
	return ok && img.Brokers[id] != nil && img.Brokers[id].Incarnation == incarnation
}

// Offline reports whether clients are told that a broker's replica of a partition is offline.
func (img *Image) Offline(p *Partition, id int32) bool {
	return img.Brokers[id] == nil || (img.Suspected(id) && !slices.Contains(p.State.ISR, id))
}

// Advertised returns the sorted ids of the brokers that metadata responses list. A suspected broker is listed while it
// is the controller or in an ISR: the suspicion may be wrong, and clients need the address of every broker that a
// response names.
func (img *Image) Advertised() []int32 {
	return slices.DeleteFunc(img.BrokerIDs(), func(id int32) bool {
		hasInISR := func(s *zklayout.PartitionState) bool { return slices.Contains(s.ISR, id) }
		return img.Suspected(id) && id != img.Controller && !img.anyState(hasInISR)
	})
}

// Replaceable reports whether a broker is the controller, or leads a partition that has another in-sync replica.
func (img *Image) Replaceable(id int32) bool {
	return img.Controller == id || img.anyState(func(s *zklayout.PartitionState) bool { return s.Leader == id && len(s.ISR) > 1 })
}

func (img *Image) anyState(fits func(*zklayout.PartitionState) bool) bool {
	for _, t := range img.Topics.All() {
		for i := range t.Partitions {
			if fits(&t.Partitions[i].State) {
				return true
			}
		}
	}
	return false
}
