package api

import (
	"cmp"
	"encoding/binary"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// commitEpochsVersion is the first version whose clients know groups of the consumer protocol.
const commitEpochsVersion = 9

// offsetCommit responds to OffsetCommit when the offsets are replicated.
func (s *Server) offsetCommit(cl *call, req *kmsg.OffsetCommitRequest) {
	c := s.newCommit(cl.version >= apimsg.OffsetIDsVersion, classicgroup.Commit{
		Group: req.Group, Member: req.MemberID, Instance: apimsg.Text(req.InstanceID), Generation: req.Generation,
		Retention: req.RetentionTimeMillis, KnowsMemberEpochs: cl.version >= commitEpochsVersion,
		Renewal: wire.Tagged(&req.UnknownTags, wire.OffsetRenewalTag) != nil,
	})
	for _, t := range req.Topics {
		for _, p := range t.Partitions {
			if cl.version < 6 { // these versions have no leader epoch
				p.LeaderEpoch = -1
			}
			whole := wire.WholeMetadata(p.Metadata, &p.UnknownTags)
			c.add(t.Topic, t.TopicID, p.Partition, classicgroup.Offset{Offset: p.Offset, LeaderEpoch: p.LeaderEpoch, Metadata: whole})
		}
	}

	replyWithPause := func(pause int64, code kerr.Code) {
		resp := response[*kmsg.OffsetCommitResponse](cl)
		if pause > 0 && code == kerr.None {
			resp.UnknownTags.Set(wire.GroupResetTag, binary.BigEndian.AppendUint32(nil, uint32(pause)))
		}
		for _, t := range req.Topics {
			out := kmsg.OffsetCommitResponseTopic{Topic: t.Topic, TopicID: t.TopicID}
			for _, p := range t.Partitions {
				out.Partitions = append(out.Partitions, kmsg.OffsetCommitResponseTopicPartition{Partition: p.Partition, ErrorCode: c.nextCode(code)})
			}
			resp.Topics = append(resp.Topics, out)
		}
		cl.reply(resp)
	}
	reply := func(code kerr.Code) { replyWithPause(0, code) }

	switch {
	case !c.anyExists:
		reply(kerr.None) // each partition has its own error in c.codes
	case cl.version == 0: // as in Kafka, this version keeps offsets in ZooKeeper
		cl.background(func() { reply(s.backend.ZnodeOffsets.CommitToZnodes(s.ctx, c.Group, c.Offsets)) })
	case wire.Tagged(&req.UnknownTags, wire.GroupResetTag) != nil:
		cl.inline = false
		s.backend.Offsets.Reset(c.Commit, replyWithPause)
	default:
		cl.inline = false // reply may run on the coordinator's goroutine, which must not block on the socket
		s.backend.Offsets.Commit(c.Commit, reply)
	}
}

// commit collects the offsets of an OffsetCommit or a TxnOffsetCommit. A partition that does not exist, or whose
// metadata is too long, fails by itself and is left out.
type commit struct {
	classicgroup.Commit
	img         *metadata.Image
	metadataMax int
	byID        bool        // the request names topics by id
	codes       []kerr.Code // for each partition of the request, why it was left out
	// anyExists is false if no partition exists. The coordinator is not called then, since it would create the group.
	anyExists bool
}

func (s *Server) newCommit(byID bool, c classicgroup.Commit) *commit {
	return &commit{Commit: c, img: s.backend.Metadata.Image(), metadataMax: s.backend.Offsets.MetadataBytesMax(c.Group), byID: byID}
}

func (c *commit) add(topic string, id zklayout.ID, partition int32, o classicgroup.Offset) {
	if c.byID {
		topic = apimsg.TopicName(c.img, id)
	}
	// A tool that has read only the stand-in of long marks must not store it, since no redrive could read it.
	lacksMarks := o.Metadata == wire.LongMetadata && strings.HasSuffix(c.Group, share.RedriveSuffix)
	code := kerr.None
	switch {
	case c.byID && topic == "":
		code = kerr.UnknownTopicID
	case c.img.Partition(topic, partition) == nil:
		code = kerr.UnknownTopicOrPartition
	case len(o.Metadata) > c.metadataMax, lacksMarks:
		code = kerr.OffsetMetadataTooLarge
		c.anyExists = true
	default:
		o.TopicID = c.img.OffsetTopicID(topic)
		o.ByName = !c.byID
		c.Offsets = append(c.Offsets, classicgroup.OffsetCommit{Topic: topic, Partition: partition, Offset: o})
		c.anyExists = true
	}
	c.codes = append(c.codes, code)
}

// nextCode returns the error code for the request's next partition, in the order of add. An error of the coordinator
// applies to every partition that exists.
func (c *commit) nextCode(coordinator kerr.Code) int16 {
	code := c.codes[0]
	c.codes = c.codes[1:]
	if code == kerr.None || code == kerr.OffsetMetadataTooLarge {
		code = cmp.Or(coordinator, code)
	}
	return int16(code)
}
