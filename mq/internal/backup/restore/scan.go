package restore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/storage/backupfile"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
)

// A backup is a stream of frames: a header, the znodes, and then for each partition a Section followed by its batches.
// Another header starts the backup over. scan reads the frames, builds a Catalog of the topics from the znodes, and
// checks that every partition is present once and complete.

const (
	// metadataBytesMax bounds a znode of the brokers before it is decoded, which takes many times its size.
	metadataBytesMax = 8 << 20
	// offsetMax bounds a log's end, so that the offsets of later appends cannot overflow.
	offsetMax = 1 << 62
)

// Info is backup.Info, where every field is documented.
type Info struct {
	Cluster                    string
	Time                       time.Time
	Chroot                     string
	Warning                    string
	Znodes, Topics, Partitions int
	Offsets                    int64
	BatchBytes, StreamBytes    int64
}

// Section is the JSON in a frame of backupfile.KindPartition.
type Section struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Start     int64  `json:"start"`
	End       int64  `json:"end"`
	Producers []byte `json:"producers,omitempty"` // the producers' state from the records below Start
}

// Catalog is what the znodes of a backup say about its cluster.
type Catalog struct {
	// Info holds the facts from the header, and the counts of AddZnode and AddSection.
	Info   Info
	Topics map[string]*Topic

	deleting        map[string]bool // topics whose deletion is certain
	tombstoned      map[string]bool // the names in the znodes that record deleted topics
	isClusterBackup bool            // false for the backup of an ensemble, whose znodes mean nothing here
}

// Topic is a topic of a Catalog.
type Topic struct {
	zklayout.Topic
	Config  map[string]string
	created int64           // in milliseconds, by the ensemble's clock
	logEnds map[int32]int64 // of the sections so far
	// States has the partitions that have ever had a leader. Each of these has a Section.
	States map[int32]zklayout.PartitionState
}

// NewCatalog returns a catalog without znodes.
func NewCatalog(h *backupfile.Header) *Catalog {
	return &Catalog{
		Info: Info{Time: h.Time, Chroot: h.Chroot, Warning: h.Warning}, Topics: map[string]*Topic{},
		deleting: map[string]bool{}, tombstoned: map[string]bool{}, isClusterBackup: h.Brokers > 0,
	}
}

// relative returns a znode's path as the brokers see it, or "" if it is outside their chroot.
func (c *Catalog) relative(path string) string {
	if rest, ok := strings.CutPrefix(path, c.Info.Chroot); ok && c.isClusterBackup && strings.HasPrefix(rest, "/") {
		return rest
	}
	return ""
}

// AddZnode takes the next znode. Like the brokers, it skips a topic or a configuration that it cannot decode.
func (c *Catalog) AddZnode(z *backupfile.Znode) (err error) {
	c.Info.Znodes++
	ref := zklayout.ParsePath(c.relative(z.Path))
	switch t := c.Topics[ref.Topic]; {
	case ref.Kind != zklayout.KindOther && len(z.Data) > metadataBytesMax:
		err = fmt.Errorf("it has %d bytes, and one of the brokers has %d at most", len(z.Data), metadataBytesMax)
	case ref.Kind == zklayout.KindDeleteTopic:
		c.deleting[ref.Topic] = true
	case ref.Kind == zklayout.KindTombstone:
		if tombstone, err := zklayout.DecodeTombstone(z.Data); err == nil {
			c.tombstoned[tombstone.Topic] = true
		}
	case ref.Kind == zklayout.KindClusterID:
		c.Info.Cluster, err = zklayout.DecodeClusterID(z.Data)
	case ref.Kind == zklayout.KindTopic && t == nil:
		if topic, err := zklayout.DecodeTopic(z.Data); err == nil {
			c.Topics[ref.Topic] = &Topic{Topic: topic, States: map[int32]zklayout.PartitionState{}, created: z.Ctime, logEnds: map[int32]int64{}}
			c.Info.Topics++
		}
	case ref.Kind == zklayout.KindTopicConfig && t != nil:
		t.Config, _ = zklayout.DecodeConfig(z.Data)
	case ref.Kind == zklayout.KindState && t != nil && int(ref.Partition) < len(t.Replicas):
		t.States[ref.Partition], err = zklayout.DecodeState(z.Data)
	}
	if err != nil {
		return backupfile.Damaged("znode %.300q: %v", z.Path, err)
	}
	return nil
}

// AddSection counts a partition of one of the Topics.
func (c *Catalog) AddSection(s *Section) {
	c.Topics[s.Topic].logEnds[s.Partition] = s.End
	c.Info.Partitions++
	c.Info.Offsets += s.End - s.Start
}

// Follow checks that whole batches continue a partition at the offset next, and returns the offset after them. It does
// not verify their checksums.
func (s *Section) Follow(next int64, batches []byte) (int64, error) {
	for len(batches) > 0 {
		h, _, rest, err := batch.Cut(batches)
		if err != nil {
			return 0, backupfile.Damaged("%s-%d at offset %d: %v", s.Topic, s.Partition, next, err)
		}
		// Compaction may have left gaps, and the log's start may lie inside the first batch.
		inRange := h.BaseOffset >= 0 && next < h.NextOffset() && h.NextOffset() <= s.End
		overlapsPrevious := h.BaseOffset < next && next != s.Start
		if !inRange || overlapsPrevious {
			return 0, backupfile.Damaged("%s-%d at offset %d: a batch from %d to %d, and the end is %d",
				s.Topic, s.Partition, next, h.BaseOffset, h.NextOffset(), s.End)
		}
		next = h.NextOffset()
		batches = rest
	}
	return next, nil
}

// scanner checks that the frames of a backup fit together, and gives their contents to a restorer.
type scanner struct {
	to         *restorer
	catalog    *Catalog
	seen       map[logID]string // with the name of the topic
	section    *Section         // nil before the first
	nextOffset int64            // in section
	lastEpoch  int32            // the leader epoch of the last batch in section, or -1
}

// logID decides a partition's directory, which no two may share.
type logID struct {
	topic zklayout.ID
	index int32
}

// scan reads a backup to its end.
func scan(ctx context.Context, r io.Reader, to *restorer) (Info, error) {
	in := backupfile.NewReader(r)
	s := scanner{to: to}
	var buf []byte
	for ctx.Err() == nil {
		kind, payload, err := in.Next(buf)
		if errors.Is(err, io.EOF) {
			s.catalog.Info.StreamBytes = in.Offset() // a backup begins with a header, so there is a catalog
			return s.catalog.Info, s.checkBackupComplete()
		}
		if err != nil {
			return Info{}, err
		}

		buf = payload
		switch kind {
		case backupfile.KindHeader:
			s = scanner{to: to, catalog: NewCatalog(&in.Header), seen: map[logID]string{}}
			err = to.begin(&in.Header, s.catalog)
		case backupfile.KindZnodes:
			err = backupfile.EachZnode(payload, s.znode)
		case backupfile.KindPartition:
			err = s.beginSection(payload)
		case backupfile.KindBatches:
			if err := s.checkBatches(payload); err != nil {
				return Info{}, err
			}
			buf = to.writeBatches(payload) // the restorer keeps payload
		}
		if err != nil {
			return Info{}, err
		}
	}
	return Info{}, context.Cause(ctx)
}

func (s *scanner) znode(z *backupfile.Znode) error {
	if err := s.catalog.AddZnode(z); err != nil {
		return err
	}
	return s.to.addZnode(z)
}

// beginSection ends the current section, and begins the one that payload describes.
func (s *scanner) beginSection(payload []byte) error {
	if err := s.checkSectionComplete(); err != nil {
		return err
	}
	section := new(Section)
	if err := json.Unmarshal(payload, section); err != nil {
		return backupfile.Damaged("the description of a partition: %v", err)
	}
	id, known := logID{index: section.Partition}, false
	if t := s.catalog.Topics[section.Topic]; t != nil {
		id.topic = t.ID
		_, known = t.States[section.Partition]
	}
	validRange := section.Start >= 0 && section.End >= section.Start && section.End <= offsetMax
	if !known || s.seen[id] != "" || !validRange {
		return backupfile.Damaged("%.300q-%d from offset %d to %d is unknown, repeated or impossible", section.Topic, section.Partition, section.Start, section.End)
	}
	s.seen[id] = section.Topic
	s.section = section
	s.nextOffset = section.Start
	s.lastEpoch = -1
	s.catalog.AddSection(section)
	s.to.beginPartition(section)
	return nil
}

// checkBatches applies the checks that a log would apply before appending the batches.
func (s *scanner) checkBatches(payload []byte) (err error) {
	p := s.section
	s.catalog.Info.BatchBytes += int64(len(payload))
	if s.nextOffset, err = p.Follow(s.nextOffset, payload); err != nil {
		return err
	}
	latest := s.catalog.Topics[p.Topic].States[p.Partition].LeaderEpoch
	_, err = codec.EachBatch(payload, 0, func(h *batch.Header, b []byte) error {
		if h.LeaderEpoch < s.lastEpoch || h.LeaderEpoch > latest {
			return fmt.Errorf("its leader epoch is %d, want %d to %d", h.LeaderEpoch, s.lastEpoch, latest)
		}
		s.lastEpoch = h.LeaderEpoch
		if err := h.VerifyCRC(b); err != nil {
			return err
		}
		if !h.IsControl() {
			return nil
		}
		_, err := batch.ParseMarker(*h, b)
		return err
	})
	if err != nil {
		return backupfile.Damaged("%s-%d: %v", p.Topic, p.Partition, err)
	}
	return nil
}

// checkSectionComplete checks that the last partition has all its batches.
func (s *scanner) checkSectionComplete() error {
	if p := s.section; p != nil && s.nextOffset != p.End {
		return backupfile.Damaged("%s-%d ends at offset %d, not at %d", p.Topic, p.Partition, s.nextOffset, p.End)
	}
	return nil
}

// checkBackupComplete checks, at the end of the backup, that it has every partition that its znodes call for.
func (s *scanner) checkBackupComplete() error {
	if s.catalog.isClusterBackup && s.catalog.Info.Cluster == "" {
		return backupfile.Damaged("it lacks the cluster's id")
	}
	for name, t := range s.catalog.Topics {
		for i := range t.States {
			if s.seen[logID{t.ID, i}] != name {
				return backupfile.Damaged("it lacks the records of %s-%d", name, i)
			}
		}
	}
	return s.checkSectionComplete()
}
