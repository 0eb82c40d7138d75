package classicgroup

import (
	"encoding/binary"
	"fmt"
	"math"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// Versions of the records of __consumer_offsets that are written; older ones are read too.
const (
	offsetKeyVersion   = 1
	groupKeyVersion    = 2
	offsetValueVersion = 3
	// offsetValueExpiring is the only version with a field for an expiry time. It lacks the leader epoch, but so do the
	// requests that can set an expiry time.
	offsetValueExpiring = 1
	groupValueVersion   = 3
)

// Key is the key of a record of __consumer_offsets: of a committed offset, or of a group's metadata.
type Key struct {
	Group string
	// IsOffset says that the record is the committed offset of TopicPartition; else it is the group's metadata.
	IsOffset bool
	TopicPartition
}

// ParseKey reads a record's key. Keys of versions this code does not know (share and KIP-848 groups) are an error.
func ParseKey(b []byte) (Key, error) {
	if len(b) < 2 {
		return Key{}, fmt.Errorf("group: record key of %d bytes has no version", len(b))
	}
	switch version := int16(binary.BigEndian.Uint16(b)); version {
	case 0, offsetKeyVersion:
		k := kmsg.NewOffsetCommitKey()
		if err := wire.Decode(&k, b); err != nil {
			return Key{}, fmt.Errorf("group: offset key: %w", err)
		}
		return Key{Group: k.Group, IsOffset: true, TopicPartition: TopicPartition{k.Topic, k.Partition}}, nil
	case groupKeyVersion:
		k := kmsg.NewGroupMetadataKey()
		if err := wire.Decode(&k, b); err != nil {
			return Key{}, fmt.Errorf("group: group key: %w", err)
		}
		return Key{Group: k.Group}, nil
	default:
		return Key{}, fmt.Errorf("group: record key of unknown version %d", version)
	}
}

// AppendOffsetKey appends the key of a committed offset.
func AppendOffsetKey(dst []byte, group string, tp TopicPartition) []byte {
	k := kmsg.NewOffsetCommitKey()
	k.Version = offsetKeyVersion
	k.Group = group
	k.Topic = tp.Topic
	k.Partition = tp.Partition
	return k.AppendTo(dst)
}

// AppendOffsetValue appends the value of a committed offset, in the first of these forms that applies:
//
//  1. With a TopicID, a GraceStart or long metadata: version 3 and a trailer of our own, which other readers ignore.
//     Version 4 has a field for the id, but Burrow and Kafka 2's tools cannot read it.
//  2. With an ExpireTime: version 1.
//  3. Version 3 alone.
func AppendOffsetValue(dst []byte, o Offset) []byte {
	v := kmsg.NewOffsetCommitValue()
	v.Version = offsetValueVersion
	v.Offset = o.Offset
	v.LeaderEpoch = o.LeaderEpoch
	v.Metadata = o.Metadata
	v.CommitTimestamp = o.CommitTime
	if wire.IsLongMetadata(o.Metadata) {
		v.Metadata = wire.LongMetadata
		dst = appendOffsetTrailer(v.AppendTo(dst), o)
		dst = binary.BigEndian.AppendUint32(dst, uint32(len(o.Metadata)))
		return append(dst, o.Metadata...)
	}
	if o.TopicID != [16]byte{} || o.GraceStart > 0 {
		return appendOffsetTrailer(v.AppendTo(dst), o)
	}
	if o.ExpireTime > 0 {
		v.Version = offsetValueExpiring
		v.ExpireTimestamp = o.ExpireTime
	}
	return v.AppendTo(dst)
}

const (
	// offsetValueFixedBytes is the length of a value of version 3, without its metadata.
	offsetValueFixedBytes = 24
	// offsetTrailerBytes is the length of the trailer, which has these fields:
	//
	//	TopicID     16 bytes
	//	ExpireTime   8
	//	GraceStart   8  the start of the coordinator that has postponed the expiry (grace.go)
	//	ByName       1  the client gave only the topic's name, and the coordinator looked up the id
	//
	// If the value has wire.LongMetadata, the whole metadata follows, after 4 bytes with its length.
	offsetTrailerBytes = 16 + 8 + 8 + 1
)

func appendOffsetTrailer(dst []byte, o Offset) []byte {
	dst = append(dst, o.TopicID[:]...)
	dst = binary.BigEndian.AppendUint64(dst, uint64(o.ExpireTime))
	dst = binary.BigEndian.AppendUint64(dst, uint64(o.GraceStart))
	if o.ByName {
		return append(dst, 1)
	}
	return append(dst, 0)
}

// readTrailer reads the bytes that follow a value of version 3, if they hold a trailer.
func (o *Offset) readTrailer(b []byte) {
	if len(b) < offsetTrailerBytes {
		return
	}
	o.TopicID = [16]byte(b)
	o.ExpireTime = max(int64(binary.BigEndian.Uint64(b[16:])), 0)
	o.GraceStart = max(int64(binary.BigEndian.Uint64(b[24:])), 0)
	o.ByName = b[32] != 0

	rest := b[offsetTrailerBytes:]
	if o.Metadata != wire.LongMetadata || len(rest) < 4 {
		return
	}
	if length := binary.BigEndian.Uint32(rest); int64(length) <= int64(len(rest)-4) {
		o.Metadata = string(rest[4 : 4+length])
	}
}

// dateTag returns the date in a tagged field, or 0.
func dateTag(tags *kmsg.Tags, tag uint32) int64 {
	b := wire.Tagged(tags, tag)
	if len(b) != 8 {
		return 0
	}
	return max(int64(binary.BigEndian.Uint64(b)), 0)
}

// ParseOffsetValue reads the value of a committed offset. In version 4 the trailer's fields are tagged fields.
func ParseOffsetValue(b []byte) (Offset, error) {
	v := kmsg.NewOffsetCommitValue()
	if err := wire.Decode(&v, b); err != nil {
		return Offset{}, fmt.Errorf("group: offset value: %w", err)
	}
	o := Offset{
		Offset: v.Offset, LeaderEpoch: v.LeaderEpoch, Metadata: v.Metadata, CommitTime: v.CommitTimestamp, TopicID: v.TopicID,
		ExpireTime: dateTag(&v.UnknownTags, wire.ExpireTimeTag), GraceStart: dateTag(&v.UnknownTags, wire.GraceStartTag),
		ByName: wire.Tagged(&v.UnknownTags, wire.ByNameTag) != nil,
	}
	if v.Version < 3 { // version 3 has added the leader epoch
		o.LeaderEpoch = -1
	}
	if v.Version == offsetValueExpiring {
		o.ExpireTime = max(v.ExpireTimestamp, 0)
	}
	if v.Version == offsetValueVersion {
		o.readTrailer(b[offsetValueFixedBytes+len(v.Metadata):])
	}
	return o, nil
}

// AppendGroupKey appends the key of a group's metadata.
func AppendGroupKey(dst []byte, group string) []byte {
	k := kmsg.NewGroupMetadataKey()
	k.Version = groupKeyVersion
	k.Group = group
	return k.AppendTo(dst)
}

// AppendGroupValue appends a group's metadata.
func AppendGroupValue(dst []byte, s Snapshot) []byte {
	v := kmsg.NewGroupMetadataValue()
	v.Version = groupValueVersion
	v.ProtocolType = s.ProtocolType
	v.Generation = s.Generation
	v.CurrentStateTimestamp = s.StateTimestamp
	if len(s.Members) > 0 {
		v.Protocol = &s.Protocol
		v.Leader = &s.Leader
	}

	for i := range s.Members {
		m := &s.Members[i]
		r := kmsg.NewGroupMetadataValueMember()
		r.MemberID = m.MemberID
		r.ClientID = m.ClientID
		r.ClientHost = m.ClientHost
		if m.InstanceID != "" {
			r.InstanceID = &m.InstanceID
		}
		r.RebalanceTimeoutMillis = int32(m.RebalanceTimeout)
		r.SessionTimeoutMillis = int32(m.SessionTimeout)
		r.Subscription = m.Metadata
		r.Assignment = m.Assignment
		v.Members = append(v.Members, r)
	}
	return v.AppendTo(dst)
}

// ParseGroupValue reads a group's metadata.
func ParseGroupValue(group string, b []byte) (Snapshot, error) {
	v := kmsg.NewGroupMetadataValue()
	if err := wire.Decode(&v, b); err != nil {
		return Snapshot{}, fmt.Errorf("group: metadata of group %q: %w", group, err)
	}

	s := Snapshot{Group: group, ProtocolType: v.ProtocolType, Generation: v.Generation, StateTimestamp: v.CurrentStateTimestamp}
	if v.Protocol != nil {
		s.Protocol = *v.Protocol
	}
	if v.Leader != nil {
		s.Leader = *v.Leader
	}

	for i := range v.Members {
		m := &v.Members[i]
		r := MemberSnapshot{
			MemberID: m.MemberID, ClientID: m.ClientID, ClientHost: m.ClientHost,
			SessionTimeout: int64(m.SessionTimeoutMillis), RebalanceTimeout: int64(m.RebalanceTimeoutMillis),
			Metadata: m.Subscription, Assignment: m.Assignment,
		}
		if m.InstanceID != nil {
			r.InstanceID = *m.InstanceID
		}
		s.Members = append(s.Members, r)
	}
	return s, nil
}

// PartitionFor is the partition of __consumer_offsets that holds a group: the absolute value of Java's String.hashCode
// modulo the number of partitions, as every Kafka client and tool expects.
func PartitionFor(group string, partitions int32) int32 {
	if partitions <= 0 {
		return 0
	}
	var h int32
	for _, r := range group {
		if r >= 0x10000 { // Java hashes both halves of a UTF-16 surrogate pair
			r -= 0x10000
			h = h*31 + (0xd800 + r>>10)
			r = 0xdc00 + r&0x3ff
		}
		h = h*31 + r
	}

	switch {
	case h == math.MinInt32: // has no absolute value; Kafka takes 0
		h = 0
	case h < 0:
		h = -h
	}
	return h % partitions
}
