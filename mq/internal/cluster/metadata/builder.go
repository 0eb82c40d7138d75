package metadata

import (
	"crypto/sha256"
	"encoding/binary"
	"maps"
	"slices"

	"github.com/vivarium-go/vivarium/internal/base/hashtrie"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// Images are immutable, so the Builder copies each part of the last image before it first changes that part.
//
//  1. Set and Remove apply one znode. A topic's znode marks the topic as dirty. Others change the next image at once.
//  2. Image rebuilds the changed topics, returns the next image, and marks all its parts as shared again.

// Node is a znode as it was read.
type Node struct {
	Path  string
	Data  []byte // the Builder may keep it
	Czxid int64
	Mzxid int64
	// Ctime is when it was created, in milliseconds.
	Ctime int64
	// Version is the data version, Owner the session of an ephemeral.
	Version int32
	Owner   int64
}

// Builder turns znodes into Images. The zero value is not usable; see NewBuilder.
type Builder struct {
	// mzxids holds the mzxid of every znode of interest.
	mzxids map[string]int64
	digest uint64 // the XOR of the hashes of mzxids' entries; equal on brokers that have read the same versions
	topics map[string]*topicNodes
	image  *Image
	dirty  map[string]*changes // of topics to rebuild
	// reports are the brokers' health reports. After a change (reportsDirty), diagnose computes Image.Diagnosis anew.
	reports      map[int32]zklayout.Report
	reportsDirty bool
	copied       copiedParts
	security     securityChanges // the state of putSecurity and finishSecurity, which handle ACLs and client configs
}

// copiedParts says which parts of the last image have been copied for the next one, and so may be changed in place.
type copiedParts struct {
	image, brokers, features, deleting, tombstones, configs, suspicions, drained bool
}

// topicNodes holds the decoded znodes of one topic.
type topicNodes struct {
	topic          *zklayout.Topic // nil: the znode is missing or cannot be read
	created, czxid int64
	// A topic's id is also the name of a separate znode, in case a tool rewrites the topic's znode without the id.
	backupID      zklayout.ID // from the name of the topic's newest id znode
	backupIDCzxid int64
	version       int32 // of the topic's znode
	config        map[string]string
	states        map[int32]stateNode
}

// changes records what has changed in a topic since the last image: partition states, or more.
type changes struct {
	states []int32 // the partitions whose states have changed
	whole  bool    // something else has changed, so the topic must be rebuilt
}

type stateNode struct {
	state   zklayout.PartitionState
	version int32
}

// NewBuilder returns a builder whose image is empty.
func NewBuilder() *Builder {
	return &Builder{
		mzxids: map[string]int64{}, topics: map[string]*topicNodes{}, dirty: map[string]*changes{}, reports: map[int32]zklayout.Report{},
		security: securityChanges{torn: map[acl.Resource]bool{}},
		image: &Image{
			Controller: zklayout.NoLeader, Brokers: map[int32]*Broker{}, Deleting: map[string]bool{},
			Tombstones: map[zklayout.ID]*Tombstone{}, BrokerConfigs: map[string]map[string]string{}, Features: map[int32]zklayout.Features{},
			ACLs:       &acl.Set{},
			Drained:    map[int32]bool{},
			suspicions: map[int32]int64{},
			revision:   newRevision(), brokersRevision: newRevision(),
		},
	}
}

// Set applies a znode, unless it is irrelevant or already seen. An unreadable value is an error and counts as missing,
// or, for ACLs, as a denial.
func (b *Builder) Set(n Node) error {
	ref := zklayout.ParsePath(n.Path)
	if ref.Kind == zklayout.KindOther {
		return nil
	}
	if old, ok := b.mzxids[n.Path]; ok && old >= n.Mzxid {
		return nil
	}
	b.recordMzxid(n.Path, n.Mzxid)
	if ref.Kind == zklayout.KindACL || ref.Kind == zklayout.KindClientConfig {
		return b.putSecurity(ref, n)
	}
	err := b.put(ref, &n)
	if err != nil { // an unreadable znode counts as missing
		b.drop(ref)
	}
	return err
}

// noMzxid stands for a znode that is gone, or that the broker may not read.
const noMzxid = 0

// recordMzxid records a znode's mzxid, and updates the digest.
func (b *Builder) recordMzxid(path string, mzxid int64) {
	b.digest ^= digestOf(path, b.mzxids[path]) ^ digestOf(path, mzxid)
	b.mzxids[path] = mzxid
}

// digestOf returns a znode's part of Image.Digest. It must be the same in every process.
func digestOf(path string, mzxid int64) uint64 {
	if mzxid == noMzxid {
		return 0
	}
	sum := sha256.Sum256(append(binary.BigEndian.AppendUint64(make([]byte, 0, 128), uint64(mzxid)), path...))
	return binary.BigEndian.Uint64(sum[:])
}

// Remove records that a znode does not exist.
func (b *Builder) Remove(path string) {
	if _, ok := b.mzxids[path]; !ok {
		return
	}
	b.recordMzxid(path, noMzxid)
	delete(b.mzxids, path)
	b.drop(zklayout.ParsePath(path))
}

// Missing returns the known znodes that a full scan did not find, sorted. The caller passes each to Remove.
func (b *Builder) Missing(found map[string]bool) []string {
	var gone []string
	for path := range b.mzxids {
		if !found[path] {
			gone = append(gone, path)
		}
	}
	slices.Sort(gone)
	return gone
}

// topicToRebuild returns what is known of a topic, and has the next image rebuild it.
func (b *Builder) topicToRebuild(name string) *topicNodes {
	b.changesOf(name).whole = true
	return b.nodesOf(name)
}

// writableStates returns what is known of the states of a topic's partitions, and records that one has changed.
func (b *Builder) writableStates(ref zklayout.Ref) map[int32]stateNode {
	c := b.changesOf(ref.Topic)
	c.states = append(c.states, ref.Partition)
	return b.nodesOf(ref.Topic).states
}

func (b *Builder) changesOf(name string) *changes {
	c := b.dirty[name]
	if c == nil {
		c = &changes{}
		b.dirty[name] = c
	}
	return c
}

func (b *Builder) nodesOf(name string) *topicNodes {
	t := b.topics[name]
	if t == nil {
		t = &topicNodes{states: map[int32]stateNode{}}
		b.topics[name] = t
	}
	return t
}

// put reads a znode's value into the image.
func (b *Builder) put(ref zklayout.Ref, n *Node) error {
	switch ref.Kind {
	case zklayout.KindState:
		s, err := zklayout.DecodeState(n.Data)
		if err != nil {
			return err
		}
		b.writableStates(ref)[ref.Partition] = stateNode{s, n.Version}
	case zklayout.KindTopic:
		t, err := zklayout.DecodeTopic(n.Data)
		if err != nil {
			return err
		}
		nodes := b.topicToRebuild(ref.Topic)
		nodes.topic = &t
		nodes.created = n.Ctime
		nodes.czxid = n.Czxid
		nodes.version = n.Version
	case zklayout.KindTopicID:
		nodes := b.topicToRebuild(ref.Topic)
		if n.Czxid >= nodes.backupIDCzxid {
			nodes.backupID = ref.ID
			nodes.backupIDCzxid = n.Czxid
		}
	case zklayout.KindTopicConfig:
		c, err := zklayout.DecodeConfig(n.Data)
		if err != nil {
			return err
		}
		b.topicToRebuild(ref.Topic).config = c
	case zklayout.KindBroker:
		r, err := zklayout.DecodeBroker(n.Data)
		if err != nil {
			return err
		}
		b.writableBrokers()[ref.Broker] = &Broker{ID: ref.Broker, Broker: r, Owner: n.Owner, Czxid: n.Czxid}
	default:
		return b.putOther(ref, n)
	}
	return nil
}

// putOther is put for the znodes that rarely change.
func (b *Builder) putOther(ref zklayout.Ref, n *Node) error {
	switch ref.Kind {
	case zklayout.KindController:
		c, err := zklayout.DecodeController(n.Data)
		if err != nil {
			return err
		}
		b.nextImage().Controller = c.Broker
	case zklayout.KindClusterID:
		id, err := zklayout.DecodeClusterID(n.Data)
		if err != nil {
			return err
		}
		b.nextImage().ClusterID = id
	case zklayout.KindIncarnation:
		inc, err := zklayout.DecodeIncarnation(n.Data)
		if err != nil {
			return err
		}
		if b.image.Features[ref.Broker] != inc.Features {
			b.writableFeatures()[ref.Broker] = inc.Features
		}
	case zklayout.KindSuspicion: // a registered broker is taken for dead
		s, err := zklayout.DecodeSuspicion(n.Data)
		if err != nil {
			return err
		}
		b.writableSuspicions()[ref.Broker] = s.Incarnation
	case zklayout.KindDrained:
		b.writableDrained()[ref.Broker] = true
	case zklayout.KindReport:
		return b.putReport(ref.Broker, n.Data)
	case zklayout.KindDeleteTopic:
		b.writableDeleting()[ref.Topic] = true
	case zklayout.KindTombstone: // marks a deleted topic
		t, err := zklayout.DecodeTombstone(n.Data)
		if err != nil {
			return err
		}
		b.writableTombstone(ref.ID).Tombstone = t
	case zklayout.KindTombstoneConfirm: // a broker has deleted its data of that topic
		b.writableTombstone(ref.ID).Confirmed[ref.Broker] = true
	case zklayout.KindBrokerConfig:
		c, err := zklayout.DecodeConfig(n.Data)
		if err != nil {
			return err
		}
		b.writableBrokerConfigs()[ref.Entity] = c
	case zklayout.KindGroupConfig:
		c, err := zklayout.DecodeConfig(n.Data)
		if err != nil {
			return err
		}
		b.setGroupConfig(ref.Entity, &groupConfig{c, n.Mzxid})
	}
	return nil
}

// drop takes a znode out of the image.
func (b *Builder) drop(ref zklayout.Ref) {
	switch ref.Kind {
	case zklayout.KindState:
		delete(b.writableStates(ref), ref.Partition)
	case zklayout.KindTopic:
		b.topicToRebuild(ref.Topic).topic = nil
	case zklayout.KindTopicID:
		nodes := b.topicToRebuild(ref.Topic)
		if nodes.backupID == ref.ID {
			nodes.backupID = zklayout.ID{}
			nodes.backupIDCzxid = 0
		}
	case zklayout.KindTopicConfig:
		b.topicToRebuild(ref.Topic).config = nil
	case zklayout.KindBroker:
		delete(b.writableBrokers(), ref.Broker)
	case zklayout.KindController:
		b.nextImage().Controller = zklayout.NoLeader
	case zklayout.KindClusterID:
		b.nextImage().ClusterID = ""
	case zklayout.KindIncarnation:
		if b.image.Features[ref.Broker] != (zklayout.Features{}) {
			delete(b.writableFeatures(), ref.Broker)
		}
	case zklayout.KindSuspicion:
		delete(b.writableSuspicions(), ref.Broker)
	case zklayout.KindDrained:
		delete(b.writableDrained(), ref.Broker)
	case zklayout.KindReport:
		delete(b.reports, ref.Broker)
		b.reportsDirty = true
	case zklayout.KindDeleteTopic:
		delete(b.writableDeleting(), ref.Topic)
	case zklayout.KindTombstone:
		delete(b.writableTombstones(), ref.ID)
	case zklayout.KindTombstoneConfirm:
		if b.image.Tombstones[ref.ID] != nil {
			delete(b.writableTombstone(ref.ID).Confirmed, ref.Broker)
		}
	case zklayout.KindBrokerConfig:
		delete(b.writableBrokerConfigs(), ref.Entity)
	case zklayout.KindGroupConfig:
		b.setGroupConfig(ref.Entity, nil)
	case zklayout.KindACL, zklayout.KindClientConfig:
		_ = b.putSecurity(ref, Node{}) // an empty Node stands for a missing znode
	}
}

// nextImage returns the next image, so that the caller can change a plain field.
func (b *Builder) nextImage() *Image {
	if !b.copied.image {
		next := *b.image
		next.revision = newRevision()
		b.image = &next
		b.copied.image = true
	}
	return b.image
}

// copyOnWrite copies one of the next image's maps the first time it changes.
func copyOnWrite[K comparable, V any](b *Builder, copied *bool, field func(*Image) *map[K]V) map[K]V {
	m := field(b.nextImage())
	if !*copied {
		*m = maps.Clone(*m)
		*copied = true
	}
	return *m
}

func (b *Builder) writableBrokers() map[int32]*Broker {
	return copyOnWrite(b, &b.copied.brokers, func(i *Image) *map[int32]*Broker { return &i.Brokers })
}

func (b *Builder) writableFeatures() map[int32]zklayout.Features {
	return copyOnWrite(b, &b.copied.features, func(i *Image) *map[int32]zklayout.Features { return &i.Features })
}

func (b *Builder) writableSuspicions() map[int32]int64 {
	return copyOnWrite(b, &b.copied.suspicions, func(i *Image) *map[int32]int64 { return &i.suspicions })
}

func (b *Builder) writableDrained() map[int32]bool {
	return copyOnWrite(b, &b.copied.drained, func(i *Image) *map[int32]bool { return &i.Drained })
}

func (b *Builder) writableDeleting() map[string]bool {
	return copyOnWrite(b, &b.copied.deleting, func(i *Image) *map[string]bool { return &i.Deleting })
}

func (b *Builder) writableTombstones() map[zklayout.ID]*Tombstone {
	return copyOnWrite(b, &b.copied.tombstones, func(i *Image) *map[zklayout.ID]*Tombstone { return &i.Tombstones })
}

func (b *Builder) writableBrokerConfigs() map[string]map[string]string {
	return copyOnWrite(b, &b.copied.configs, func(i *Image) *map[string]map[string]string { return &i.BrokerConfigs })
}

// setGroupConfig sets a group's configuration, or removes it if c is nil.
func (b *Builder) setGroupConfig(entity string, c *groupConfig) {
	next := b.nextImage()
	before := hashtrie.Len(next.groupConfigs)
	if c == nil {
		next.groupConfigs = hashtrie.Without(next.groupConfigs, entity)
	} else {
		next.groupConfigs = hashtrie.With(next.groupConfigs, entity, c)
	}
	next.groupNameBytes += (hashtrie.Len(next.groupConfigs) - before) * len(entity) // the difference is -1, 0 or 1
}

// writableTombstone returns the next image's own copy of a tombstone.
func (b *Builder) writableTombstone(id zklayout.ID) *Tombstone {
	m := b.writableTombstones()
	t := &Tombstone{Confirmed: map[int32]bool{}}
	if old := m[id]; old != nil {
		t.Tombstone = old.Tombstone
		t.Confirmed = maps.Clone(old.Confirmed)
	}
	m[id] = t
	return t
}

// Image returns the current image and the sorted topics changed since the last call; the same Image if nothing changed.
func (b *Builder) Image() (img *Image, changed []string) {
	if len(b.dirty) > 0 {
		next := b.nextImage()
		for name, c := range b.dirty {
			changed = append(changed, name)
			if old := next.Topics.Get(name); old != nil && !c.whole {
				b.patch(next, old, c.states)
			} else {
				b.rebuild(next, name)
			}
		}
		slices.Sort(changed)
		clear(b.dirty)
	}
	if b.copied.brokers || b.copied.features || b.copied.configs { // a part is copied only when it changes
		b.image.brokersRevision = newRevision()
	}
	if b.digest != b.image.Digest {
		b.nextImage().Digest = b.digest
	}

	b.diagnose()
	b.copied = copiedParts{}
	b.finishSecurity()
	return b.image, changed
}

// rebuild makes a topic of next from its znodes.
func (b *Builder) rebuild(next *Image, name string) {
	if old := next.Topics.Get(name); old != nil {
		next.Topics = next.Topics.Without(name)
		if next.TopicByID(old.ID) == old { // otherwise the id leads to another topic, or to none
			next.byID = hashtrie.Without(next.byID, old.ID)
		}
	}

	n := b.topics[name]
	if n.topic == nil {
		if n.config == nil && len(n.states) == 0 && n.backupID.IsZero() {
			delete(b.topics, name)
		}
		return
	}

	t := &Topic{Name: name, ID: n.topic.ID, Created: n.created, Czxid: n.czxid, Version: n.version, Config: n.config, Partitions: make([]Partition, len(n.topic.Replicas))}
	backupIsCurrent := n.backupIDCzxid >= n.czxid // an older id znode belongs to an earlier topic of this name
	if t.ID.IsZero() && backupIsCurrent {         // a tool has left out the id, which the controller will restore
		t.ID = n.backupID
	}
	t.Adding = n.topic.Adding
	t.Removing = n.topic.Removing
	t.FactorOrigin = n.topic.FactorOrigin
	t.GrownFrom = n.topic.GrownFrom
	if t.Config == nil {
		t.Config = map[string]string{}
		t.ConfigMissing = true
	}
	for i, replicas := range n.topic.Replicas {
		t.Partitions[i] = n.partition(int32(i), replicas)
	}
	next.put(t)
}

// patch builds a topic of next from its previous version and the changed states.
func (b *Builder) patch(next *Image, old *Topic, states []int32) {
	t := *old
	t.Partitions = slices.Clone(old.Partitions)
	for _, i := range states {
		if int(i) < len(t.Partitions) {
			t.Partitions[i] = b.topics[t.Name].partition(i, t.Partitions[i].Replicas)
		}
	}
	next.put(&t)
}

// partition makes a partition from its state znode. Without one, the partition has no leader and the Version -1.
func (n *topicNodes) partition(i int32, replicas []int32) Partition {
	if s, ok := n.states[i]; ok {
		return Partition{Replicas: replicas, State: s.state, Version: s.version}
	}
	return Partition{Replicas: replicas, State: zklayout.PartitionState{Leader: zklayout.NoLeader}, Version: -1}
}

func (img *Image) put(t *Topic) {
	img.Topics = img.Topics.With(t.Name, t)
	if !t.ID.IsZero() {
		img.byID = hashtrie.With(img.byID, t.ID, t)
	}
}
