package replicahost

import (
	"math"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/replication/replicastate"
	"github.com/vivarium-go/vivarium/mq/internal/storage/partition"
	"github.com/vivarium-go/vivarium/mq/internal/storage/setaside"
)

// The damaged files of a new copy serve twice. They fill in the batches that a damaged leader cannot read, so that two
// replicas with damage in different places make a whole one. And they may hold acknowledged records that the leader
// lacks, which must outlive them (R17).

// patchBytesMax bounds the batches that a copy takes from its damaged files at a time.
const patchBytesMax = 1 << 20

// remnant reads the whole batches of a copy's damaged files.
type remnant struct {
	*partition.Remnant // nil unless it is open
	// compared is the offset below which the batches were compared with the new copy, and lacking those that it lacks.
	compared int64
	lacking  partition.Lack
	// saved says that those are set aside, and keep that the damaged files must stay nevertheless.
	saved, keep bool
}

func (c *newCopy) openRemnant() (err error) {
	if c.remnant.Remnant == nil {
		c.remnant.Remnant, err = c.dir.OpenDamaged(c.key)
	}
	return err
}

func (r *remnant) close() {
	if r.Remnant != nil {
		r.Close()
		r.Remnant = nil
	}
}

// closeRemnants closes the files of the copies that are no longer under way.
func (h *Host) closeRemnants(were, are []*newCopy) {
	for _, c := range were {
		if c.remnant.Remnant != nil && !slices.Contains(are, c) {
			c.remnant.close()
		}
	}
}

// patches passes batches from tendRepairs, which reads them, to the fetcher, which appends them.
type patches struct {
	mu sync.Mutex
	// refused is where the log ended when the leader last failed to read on, and wanted says that it did.
	refused replicastate.Position
	wanted  bool
	// records continue a log that ends at tried. Each position is tried once: the leader may have them truncated.
	tried    replicastate.Position
	hasTried bool
	records  []byte
	// appended says that the leader has not yet compared its log with one that ends in a patch.
	appended bool
}

// patched reports whether the log ends in a patch that the leader has yet to confirm.
func (p *Replica) patched() bool {
	c := p.copy.Load()
	if c == nil {
		return false
	}
	c.patches.mu.Lock()
	defer c.patches.mu.Unlock()
	return c.patches.appended
}

// patch lets a new copy go on where its leader cannot read: it rewrites the leader's response into one with batches
// from the damaged files. They count like the tail of any follower, since the leader compares the epoch of the last one
// in the next fetch. The response carries no high watermark, so they are not taken for committed until then.
func (p *Replica) patch(req replicastate.FetchRequest, rp *kmsg.FetchResponseTopicPartition) {
	c := p.copy.Load()
	if c == nil {
		return
	}
	ps, at := &c.patches, replicastate.Position{Epoch: req.LastEpoch, End: req.Offset}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	switch code := kerr.Code(rp.ErrorCode); {
	case code == kerr.None && rp.DivergingEpoch.Epoch < 0:
		ps.wanted, ps.appended = false, false
	case code != kerr.KafkaStorageError:
	case ps.tried == at && len(ps.records) > 0:
		*rp = kmsg.NewFetchResponseTopicPartition()
		rp.Partition, rp.RecordBatches, rp.LastStableOffset = p.key.Index, ps.records, math.MaxInt64
		ps.records, ps.appended = nil, true
	default:
		ps.refused, ps.wanted = at, true
	}
}

// preparePatch looks in the damaged files for the batches that the leader cannot read. It reports whether it has more
// to read at once.
func (c *newCopy) preparePatch(p *Replica) (more bool) {
	ps := &c.patches
	ps.mu.Lock()
	at, due := ps.refused, ps.wanted && (!ps.hasTried || ps.tried != ps.refused)
	ps.mu.Unlock()
	if !due || at.End < p.log.Erased() { // below that, old batches could bring back keys whose tombstones are gone
		return false
	}
	if c.openRemnant() != nil { // tried again in the next round
		return false
	}
	old := c.remnant.Remnant
	found, err := old.Skip(at.End, repairStepBytes)
	var records []byte
	if found {
		records, err = old.Continuation(at.End, at.Epoch, patchBytesMax)
	}
	if err != nil || !found {
		return err == nil
	}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	ps.tried, ps.hasTried, ps.records = at, true, records
	if len(records) == 0 {
		p.host.log.Error("a repair is stuck: neither the leader nor the damaged files have a whole batch at this offset",
			"topic", c.topic, "partition", c.key.Index, "offset", at.End, "to go on without it, stop the leader and run", "vivarium repair DIR")
	}
	return false
}

// keepLacking compares the next batches of the damaged files with the new copy. At the end it sets aside those that the
// copy lacks, if they may have been acknowledged: by the rule of a follower that truncates its log. The damaged files
// stay for good if that does not save all, or if they fill gaps in the leader's log.
func (c *newCopy) keepLacking(p *Replica, mp *metadata.Partition) (done bool, err error) {
	if err := c.openRemnant(); err != nil {
		return false, err
	}
	r := &c.remnant
	doubt := slices.Contains(mp.State.Damaged, mp.State.Leader) // the leader may be salvaged
	if r.compared < math.MaxInt64 {
		p.mu.Lock()
		compacts := p.mu.settings.Log.Compacts
		p.mu.Unlock()
		r.compared, err = r.Lacking(p.log, &r.lacking, r.compared, repairStepBytes, compacts)
		if err != nil || r.compared < math.MaxInt64 {
			return false, err
		}
	}
	overruled := slices.Contains(mp.State.Overruled, p.host.self) || slices.Contains(mp.State.ISR, p.host.self) // joining clears it
	if r.lacking.End == 0 || (!overruled && !doubt && !r.keep && !r.lacking.Gaps && r.lacking.From >= c.acknowledged) {
		return true, nil
	}
	p.lockLog() // so that the file is not written after its topic's files were deleted
	defer p.unlockLog()
	if p.host.ByKey(c.key) != p {
		return false, partition.ErrClosed
	}
	tail := setaside.Tail{Topic: c.key.Topic, Partition: c.key.Index, From: r.lacking.From, End: r.lacking.End}
	if !r.saved {
		end, err := p.setTailAside(r.Remnant, tail)
		if err != nil {
			return false, err
		}
		r.saved, r.keep = true, r.lacking.Gaps || end < tail.End
	}
	if r.keep {
		kept, err := c.dir.KeepDamaged(c.key, r.Remnant, tail)
		if err != nil {
			return false, err
		}
		p.host.log.Error("the old files of a repaired replica are kept: they may be the last copy of some records",
			"topic", c.topic, "partition", c.key.Index, "from", tail.From, "end", tail.End, "dir", kept)
	}
	r.lacking = partition.Lack{}
	return true, nil
}
