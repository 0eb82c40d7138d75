package transfer

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// A handover is a delayed message that the copier has sent to the target cluster while it still waited in the source.
// Each cluster later delivers the message, that is, appends it to its topic. This file tracks at which offsets they do.
//
// A handover begins unconfirmed, and is confirmed when the target acknowledges the message or is seen to have it. Its
// two offsets begin as undelivered, and are set when the copier reads a delivery. A delivery carries no ID, so it is
// matched by a digest of its contents, which several messages may share.
//
// The journal is the copier's durable record of its progress, from which a later run reloads the handovers.

// The topic and the headers of delayed messages. A broker removes all headers with the prefix when it delivers one.
const (
	delayTopic      = "__delayed_messages"
	delayPrefix     = "vivarium.delay."
	headerTopic     = delayPrefix + "topic"
	headerPartition = delayPrefix + "partition"
	headerWait      = delayPrefix + "ms"
	// A message with headerReplace is sent with headerNamedWait in place of headerWait, to the partition of its id.
	headerReplace   = "vivarium.replace"
	headerNamedWait = delayPrefix + "rp"
	headerID        = "vivarium.id"
	// headerOrigin has the source's cluster id, a slash and handover.ID.
	headerOrigin = delayPrefix + "origin"
)

// undelivered is the offset of a message that a cluster has not been seen to deliver.
const undelivered = -1

// clockSlackMillis is how far the clock of a partition's leader may be behind that of the broker that delivers, in ms.
const clockSlackMillis = 1000

// handover is a delayed message that waits, or has waited, in both clusters. It is a part of the journal's format.
type handover struct {
	ID        string `json:"id"` // partition/first offset in the source's delayTopic
	Topic     string `json:"topic"`
	Partition int32  `json:"partition,omitempty"`
	Digest    string `json:"digest"` // of key, value and headers
	Due       int64  `json:"due"`    // in Unix milliseconds
	// Confirmed says that the target has accepted the message. Dropped marks a journal entry that deletes the handover.
	Confirmed bool `json:"sure,omitempty"`
	Dropped   bool `json:"dropped,omitempty"`
	// Source and Target are the offsets at which the clusters have delivered it.
	Source int64 `json:"source"`
	Target int64 `json:"target"`
	// Gone says that the target has delivered the message, and the source neither has nor will have its record.
	Gone bool `json:"gone,omitempty"`
}

// awaitsSource reports whether the copier expects to read the source's delivery.
func (h *handover) awaitsSource() bool { return h.Source == undelivered && !h.Gone }

func (h *handover) partition() mq.TopicPartition {
	return mq.TopicPartition{Topic: h.Topic, Partition: h.Partition}
}

// setTargetDelivery notes the offset at which the target has delivered the message, which also proves its arrival.
func (h *handover) setTargetDelivery(offset int64) {
	h.Target = offset
	h.Confirmed = true
}

// digestOf hashes what a delayed message and its delivery have in common. It leaves out the delay headers, and the
// clock headers, in which brokers note times.
func digestOf(r *mq.Record) string {
	hash := sha256.New()
	add := func(b []byte) {
		length := int64(len(b))
		if b == nil {
			length = -1
		}
		hash.Write(binary.AppendVarint(nil, length))
		hash.Write(b)
	}
	add(r.Key)
	add(r.Value)
	for _, h := range r.Headers {
		if !strings.HasPrefix(h.Key, delayPrefix) && !isClockHeader(h) {
			add([]byte(h.Key))
			add(h.Value)
		}
	}
	return base64.RawStdEncoding.EncodeToString(hash.Sum(nil)[:16])
}

// deliveries indexes the handovers of one partition by whether one cluster has delivered them.
type deliveries struct {
	awaitedByDigest map[string][]*handover // not delivered yet: by digest, the earliest due first
	deliveredAt     map[int64]*handover    // delivered: by the offset of the delivery
	deliveredMax    int64                  // an upper bound of the delivered offsets
}

func (d *deliveries) add(h *handover, offset int64) {
	if d.deliveredAt == nil {
		d.awaitedByDigest = map[string][]*handover{}
		d.deliveredAt = map[int64]*handover{}
		d.deliveredMax = undelivered
	}
	if offset != undelivered {
		d.deliveredAt[offset] = h
		d.deliveredMax = max(d.deliveredMax, offset)
		return
	}
	identical := d.awaitedByDigest[h.Digest]
	firstLater := sort.Search(len(identical), func(i int) bool { return identical[i].Due > h.Due })
	d.awaitedByDigest[h.Digest] = slices.Insert(identical, firstLater, h)
}

func (d *deliveries) remove(h *handover, offset int64) {
	if offset != undelivered {
		delete(d.deliveredAt, offset)
		return
	}
	identical := d.awaitedByDigest[h.Digest]
	switch {
	case len(identical) == 1:
		delete(d.awaitedByDigest, h.Digest)
	case identical[0] == h: // as below, but in constant time
		d.awaitedByDigest[h.Digest] = identical[1:]
	default:
		from := sort.Search(len(identical), func(i int) bool { return identical[i].Due >= h.Due })
		i := from + slices.Index(identical[from:], h)
		d.awaitedByDigest[h.Digest] = slices.Delete(identical, i, i+1)
	}
}

// partitionHandovers indexes the handovers of one partition.
type partitionHandovers struct{ source, target deliveries }

// handoverTable holds the handovers. Each cluster delivers such a message itself, so the source's delivery is not
// copied, and the target's delivery is a record that the copier has not written. Both are recognized by content: a
// record counts as the delivery if it equals an awaited message and is not early.
type handoverTable struct {
	byID        map[string]*handover
	byPartition map[mq.TopicPartition]*partitionHandovers
	unwritten   []handover // not in the journal yet
}

// inPartition returns a partition's handovers. The result is never nil.
func (t *handoverTable) inPartition(tp mq.TopicPartition) *partitionHandovers {
	if p := t.byPartition[tp]; p != nil {
		return p
	}
	return &partitionHandovers{}
}

// load adds a handover, or replaces or drops the one with its ID.
func (t *handoverTable) load(h handover) {
	if t.byID == nil {
		t.byID = map[string]*handover{}
		t.byPartition = map[mq.TopicPartition]*partitionHandovers{}
	}
	if old := t.byID[h.ID]; old != nil {
		p := t.byPartition[old.partition()]
		if !old.Gone {
			p.source.remove(old, old.Source)
		}
		p.target.remove(old, old.Target)
		delete(t.byID, h.ID)
	}
	if h.Dropped {
		return
	}
	p := t.inPartition(h.partition())
	t.byID[h.ID] = &h
	t.byPartition[h.partition()] = p
	if !h.Gone { // or an equal record would be taken for its delivery
		p.source.add(&h, h.Source)
	}
	p.target.add(&h, h.Target)
}

// put stores a handover, and queues it for the journal's next write.
func (t *handoverTable) put(h handover) {
	t.load(h)
	t.unwritten = append(t.unwritten, h)
}

// change replaces a handover by an edited copy. h itself keeps its old values.
func (t *handoverTable) change(h *handover, edit func(*handover)) {
	next := *h
	edit(&next)
	t.put(next)
}

func (t *handoverTable) drop(h *handover) { t.change(h, func(h *handover) { h.Dropped = true }) }

// matching returns the handovers for which matches returns true.
func (t *handoverTable) matching(matches func(*handover) bool) (found []*handover) {
	for _, h := range t.byID {
		if matches(h) {
			found = append(found, h)
		}
	}
	return found
}

// noteIfSourceDelivery reports whether a record of the source is the delivery of a handover, and notes that.
func (t *handoverTable) noteIfSourceDelivery(r *mq.Record) bool {
	p := t.byPartition[partitionOf(r)]
	switch {
	case p == nil:
		return false
	case p.source.deliveredAt[r.Offset] != nil: // matched before
		return true
	case len(p.source.awaitedByDigest) == 0: // saves computing the digest
		return false
	}

	// A record cannot be the delivery of a message that was due after the record's timestamp.
	latest := r.Timestamp.UnixMilli()
	if r.LogAppendTime {
		latest += clockSlackMillis
	}

	identical := p.source.awaitedByDigest[digestOf(r)]
	if len(identical) == 0 || identical[0].Due > latest {
		return false
	}
	t.change(identical[0], func(h *handover) { h.Source = r.Offset })
	return true
}

// noteIfTargetDelivery reports whether r is the target's delivery of a handover, and if so records its offset. The
// caller has established that r is not a copied record.
func (t *handoverTable) noteIfTargetDelivery(r *mq.Record) bool {
	identical := t.inPartition(partitionOf(r)).target.awaitedByDigest[digestOf(r)]
	if len(identical) == 0 {
		return false
	}
	t.change(bestMatch(identical), func(h *handover) { h.setTargetDelivery(r.Offset) })
	return true
}

// bestMatch picks which of several identical delayed messages, sorted by due time, a delivery matches. It prefers a
// message that is confirmed and due, because matching an unconfirmed message could hide its loss.
func bestMatch(identical []*handover) *handover {
	now := time.Now().UnixMilli()
	for _, h := range identical {
		if h.Due > now {
			break
		}
		if h.Confirmed {
			return h
		}
	}
	return identical[0]
}

// assumeTargetDelivery handles an offset whose record the target has removed. It assumes that the record was the
// delivery of the handover that is due first, and returns false if no delivery is awaited.
func (t *handoverTable) assumeTargetDelivery(tp mq.TopicPartition, offset int64) bool {
	var first *handover
	for _, identical := range t.inPartition(tp).target.awaitedByDigest {
		if first == nil || identical[0].Due < first.Due {
			first = identical[0]
		}
	}
	if first == nil {
		return false
	}
	t.change(first, func(h *handover) { h.setTargetDelivery(offset) })
	return true
}

// rematchDeliveries corrects wrong guesses of bestMatch, since the target may deliver identical messages in any order.
// If a handover counts as delivered although its message still waits in the target, the delivery passes to an identical
// handover whose message does not wait.
func (t *handoverTable) rematchDeliveries(waiting map[string]*mq.DelayedMessage) {
	stillWaits := func(h *handover) bool { return waiting[h.ID] != nil }
	for _, wrong := range t.matching(func(h *handover) bool { return h.Target != undelivered && stillWaits(h) }) {
		identical := t.inPartition(wrong.partition()).target.awaitedByDigest[wrong.Digest]
		candidates := slices.DeleteFunc(slices.Clone(identical), stillWaits)
		if len(candidates) == 0 {
			continue
		}
		offset := wrong.Target
		t.change(wrong, func(h *handover) { h.Target = undelivered })
		t.change(bestMatch(candidates), func(h *handover) { h.setTargetDelivery(offset) })
	}
}

// mayInterleave reports whether the target may have delivered delayed messages into the partition after the last
// acknowledged copy. Such a delivery shifts the offsets of the copies that follow it. p.confirmedEnd is the target's
// offset after that copy.
func (t *handoverTable) mayInterleave(p *partition) bool {
	target := &t.inPartition(p.TopicPartition).target
	return len(target.awaitedByDigest) > 0 || (len(target.deliveredAt) > 0 && target.deliveredMax >= p.confirmedEnd)
}

// dropLostDeliveries drops the handovers whose deliveries the target has lost, from an offset on.
func (t *handoverTable) dropLostDeliveries(tp mq.TopicPartition, end int64) {
	for offset, h := range t.inPartition(tp).target.deliveredAt {
		if offset >= end {
			t.drop(h)
		}
	}
}

// resetPartition resets the delayed messages of a partition whose copy begins anew. The messages that the target had
// delivered are gone. The waiting messages may have been dropped, so they become unconfirmed.
func (t *handoverTable) resetPartition(tp mq.TopicPartition) {
	if t.byPartition[tp] == nil {
		return
	}
	for _, h := range t.matching(func(h *handover) bool { return h.partition() == tp }) {
		t.change(h, func(h *handover) {
			h.Dropped = h.Target != undelivered
			h.Confirmed = false
			h.Source = undelivered
		})
	}
}
