package restore

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/storage/backupfile"
	"github.com/vivarium-go/vivarium/mq/internal/batch"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
)

// Info is backup.Info, where every field is documented.
type Info struct {
	Cluster                    string
	Time                       time.Time
	Chroot                     string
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
	Producers []byte `json:"producers,omitempty"` // see partition.ProducersBelow
}

// Catalog is what the znodes of a backup say about its cluster.
type Catalog struct {
	// Info has what the header and the znodes tell, and the counts of Add.
	Info   Info
	Topics map[string]*Topic

	ofCluster bool // false for the backup of an ensemble, whose znodes mean nothing here
}

// Topic is a topic of a Catalog.
type Topic struct {
	layout.Topic
	Config map[string]string
	// States has the partitions that have ever had a leader. Each of these has a Section.
	States map[int32]layout.PartitionState
}

// NewCatalog returns a catalog without znodes.
func NewCatalog(h *backupfile.Header) *Catalog {
	return &Catalog{Info: Info{Time: h.Time, Chroot: h.Chroot}, Topics: map[string]*Topic{}, ofCluster: h.Brokers > 0}
}

// relative returns a znode's path as the brokers see it, or "" if it is outside their chroot.
func (c *Catalog) relative(path string) string {
	if rest, ok := strings.CutPrefix(path, c.Info.Chroot); ok && c.ofCluster && strings.HasPrefix(rest, "/") {
		return rest
	}
	return ""
}

// AddZnode takes the next znode. Like the brokers, it passes over a topic or a configuration that it cannot decode.
func (c *Catalog) AddZnode(z *backupfile.Znode) (err error) {
	c.Info.Znodes++
	ref := layout.ParsePath(c.relative(z.Path))
	switch t := c.Topics[ref.Topic]; {
	case ref.Kind == layout.KindClusterID:
		c.Info.Cluster, err = layout.DecodeClusterID(z.Data)
	case ref.Kind == layout.KindTopic && t == nil:
		if topic, err := layout.DecodeTopic(z.Data); err == nil {
			c.Topics[ref.Topic] = &Topic{Topic: topic, States: map[int32]layout.PartitionState{}}
			c.Info.Topics++
		}
	case ref.Kind == layout.KindTopicConfig && t != nil:
		t.Config, _ = layout.DecodeConfig(z.Data)
	case ref.Kind == layout.KindState && t != nil && int(ref.Partition) < len(t.Replicas):
		t.States[ref.Partition], err = layout.DecodeState(z.Data)
	}
	if err != nil {
		return backupfile.Damaged("znode %.300q: %v", z.Path, err)
	}
	return nil
}

// AddSection counts a partition.
func (c *Catalog) AddSection(s *Section) {
	c.Info.Partitions++
	c.Info.Offsets += s.End - s.Start
}

// Follow checks that whole batches continue a partition at the offset next, and returns the offset after them. It does
// not verify their checksums.
func (s *Section) Follow(next int64, batches []byte) (int64, error) {
	for len(batches) > 0 {
		h, _, rest, err := batch.Cut(batches)
		switch {
		case err != nil:
			return 0, backupfile.Damaged("%s-%d at offset %d: %v", s.Topic, s.Partition, next, err)
		case h.NextOffset() <= next, h.NextOffset() > s.End, h.BaseOffset < next && next != s.Start:
			return 0, backupfile.Damaged("%s-%d at offset %d: a batch from %d to %d, and the end is %d",
				s.Topic, s.Partition, next, h.BaseOffset, h.NextOffset(), s.End)
		}
		next, batches = h.NextOffset(), rest
	}
	return next, nil
}

// sink takes the contents of a backup, in order.
type sink interface {
	// begin makes all that came before void.
	begin(h *backupfile.Header, c *Catalog) error
	// znode takes a znode that the catalog has.
	znode(z *backupfile.Znode) error
	partition(s *Section) error
	// batches takes a buffer with batches of the last partition, and gives one back for the next frame.
	batches(buf []byte) (free []byte, err error)
}

// scanner checks that the frames of a backup fit together.
type scanner struct {
	sink    sink
	catalog *Catalog
	seen    map[logID]string // with the name of the topic
	section *Section         // nil before the first
	next    int64            // its next offset
}

// logID decides a partition's directory, which no two may share.
type logID struct {
	topic layout.ID
	index int32
}

// scan reads a backup to its end.
func scan(ctx context.Context, r io.Reader, to sink) (Info, error) {
	in, s := backupfile.NewReader(r), scanner{sink: to}
	var buf []byte
	for ctx.Err() == nil {
		kind, payload, err := in.Next(buf)
		switch buf = payload; {
		case errors.Is(err, io.EOF):
			s.catalog.Info.StreamBytes = in.Offset()
			return s.catalog.Info, s.checkComplete()
		case err != nil:
		case kind == backupfile.KindHeader:
			s = scanner{sink: to, catalog: NewCatalog(&in.Header), seen: map[logID]string{}}
			err = to.begin(&in.Header, s.catalog)
		case kind == backupfile.KindZnodes:
			err = backupfile.EachZnode(payload, s.znode)
		case kind == backupfile.KindPartition:
			err = s.partition(payload)
		case kind == backupfile.KindBatches:
			s.catalog.Info.BatchBytes += int64(len(payload))
			if s.next, err = s.section.Follow(s.next, payload); err == nil {
				buf, err = to.batches(payload)
			}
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
	return s.sink.znode(z)
}

func (s *scanner) partition(payload []byte) error {
	if err := s.checkSection(); err != nil {
		return err
	}
	next := new(Section)
	if err := json.Unmarshal(payload, next); err != nil {
		return backupfile.Damaged("the description of a partition: %v", err)
	}
	id, known := logID{index: next.Partition}, false
	if t := s.catalog.Topics[next.Topic]; t != nil {
		id.topic = t.ID
		_, known = t.States[next.Partition]
	}
	if !known || s.seen[id] != "" || next.Start < 0 || next.End < next.Start {
		return backupfile.Damaged("%.300q-%d from offset %d to %d is unknown, repeated or impossible", next.Topic, next.Partition, next.Start, next.End)
	}
	s.seen[id], s.section, s.next = next.Topic, next, next.Start
	s.catalog.AddSection(next)
	return s.sink.partition(next)
}

// checkSection checks that the last partition has all its batches.
func (s *scanner) checkSection() error {
	if p := s.section; p != nil && s.next != p.End {
		return backupfile.Damaged("%s-%d ends at offset %d, not at %d", p.Topic, p.Partition, s.next, p.End)
	}
	return nil
}

func (s *scanner) checkComplete() error {
	for name, t := range s.catalog.Topics {
		for i := range t.States {
			if s.seen[logID{t.ID, i}] != name {
				return backupfile.Damaged("it lacks the records of %s-%d", name, i)
			}
		}
	}
	return s.checkSection()
}

// Verify is backup.Verify.
func Verify(ctx context.Context, r io.Reader) (Info, error) { return scan(ctx, r, new(verifier)) }

// verifier is a sink that verifies the checksums of the batches.
type verifier struct{ section *Section }

func (*verifier) begin(*backupfile.Header, *Catalog) error { return nil }
func (*verifier) znode(*backupfile.Znode) error            { return nil }

func (v *verifier) partition(s *Section) error {
	v.section = s
	return nil
}

func (v *verifier) batches(buf []byte) ([]byte, error) {
	for rest := buf; len(rest) > 0; {
		h, b, after, err := batch.Cut(rest)
		if err == nil {
			err = h.VerifyCRC(b)
		}
		if err != nil {
			return nil, backupfile.Damaged("%s-%d at offset %d: %v", v.section.Topic, v.section.Partition, h.BaseOffset, err)
		}
		rest = after
	}
	return buf, nil
}
