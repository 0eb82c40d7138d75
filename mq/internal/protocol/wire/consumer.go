package wire

import (
	"encoding/binary"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// WholeTopicMetadata is the metadata of a committed offset by which a group without members says that it reads all
// partitions of the topic. The group then also holds the records of a partition that is added later.
const WholeTopicMetadata = "whole topic"

// ConsumerGroupHeartbeat (KIP-848) has two extensions here, so that a consumer that was written for classic groups
// behaves the same under that protocol. One is the assignor below. The other is a tagged field in which the member asks
// for a session timeout, as it does in a classic group, and the broker returns the one that it grants.
const (
	// ClassicRange is the assignor name of a member that can also join a classic group, with the assignors range and
	// roundrobin. It assigns partitions as range does.
	ClassicRange = "classic-range"
)

// SetSessionTimeout adds a session timeout in milliseconds to the tagged fields of a request or its response.
func SetSessionTimeout(tags *kmsg.Tags, millis int32) {
	tags.Set(SessionTimeoutTag, binary.BigEndian.AppendUint32(nil, uint32(millis)))
}

// SessionTimeout returns what SetSessionTimeout has added.
func SessionTimeout(tags *kmsg.Tags) (millis int32, ok bool) {
	value := Tagged(tags, SessionTimeoutTag)
	if len(value) != 4 {
		return 0, false
	}
	return int32(binary.BigEndian.Uint32(value)), true
}

// subscriptionVersionMax is the newest version of a member's metadata.
const subscriptionVersionMax = 3

// DecodeSubscription decodes the metadata that a classic member sends in JoinGroup, whose first two bytes are its
// version. Some clients, kafka-go among them, declare a version but omit its new fields. So after a failure it tries
// the same bytes under each lower version, and returns the first error only if none decodes.
func DecodeSubscription(b []byte) (kmsg.ConsumerMemberMetadata, error) {
	meta := kmsg.NewConsumerMemberMetadata()
	err := Decode(&meta, b)
	if err == nil || len(b) < 2 {
		return meta, err
	}
	for version := min(int16(binary.BigEndian.Uint16(b)), subscriptionVersionMax) - 1; version >= 0; version-- {
		older := slices.Concat(binary.BigEndian.AppendUint16(nil, uint16(version)), b[2:])
		meta = kmsg.NewConsumerMemberMetadata()
		if Decode(&meta, older) == nil {
			return meta, nil
		}
	}
	return meta, err
}
