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

// The topic and the headers of delayed messages. A broker removes all headers with the prefix when it delivers one.
const (
	delayTopic      = "__delayed_messages"
	delayPrefix     = "vivarium.delay."
	headerTopic     = delayPrefix + "topic"
	headerPartition = delayPrefix + "partition"
	headerWait      = delayPrefix + "ms"
	// headerOrigin has the source's cluster id, a slash and handover.ID.
	headerOrigin = delayPrefix + "origin"
)

// undelivered is the offset of a message that a cluster has not been seen to deliver.
const undelivered = -1

// stampSlack is how far the clock of a partition's leader may be behind that of the broker that delivers, in ms.
const stampSlack = 1000

// handover is a delayed message that waits, or has waited, in both clusters. It is a part of the journal's format.
type handover struct {
	ID        string `json:"id"` // partition/offset in the source's delayTopic
	Topic     string `json:"topic"`
	Partition int32  `json:"partition,omitempty"`
	Digest    string `json:"digest"` // of key, value and headers
	Due       int64  `json:"due"`
	// Sure says that the target has taken the message, Dropped that it has not.
	Sure    bool `json:"sure,omitempty"`
	Dropped bool `json:"dropped,omitempty"`
	// Source and Target are the offsets at which the clusters have delivered it.
	Source int64 `json:"source"`
	Target int64 `json:"target"`
}

func (h *handover) partition() mq.TopicPartition {
	return mq.TopicPartition{Topic: h.Topic, Partition: h.Partition}
}

// digestOf hashes what a delayed message and its delivery have in common.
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

// deliveries indexes the handovers of one partition by what one cluster has done with them.
type deliveries struct {
	awaited map[string][]*handover // by digest, the earliest due first
	at      map[int64]*handover    // by offset
	last    int64                  // no offset of at is above it
}

func (d *deliveries) add(h *handover, offset int64) {
	if d.at == nil {
		d.awaited, d.at, d.last = map[string][]*handover{}, map[int64]*handover{}, undelivered
	}
	if offset != undelivered {
		d.at[offset], d.last = h, max(d.last, offset)
		return
	}
	same := d.awaited[h.Digest]
	d.awaited[h.Digest] = slices.Insert(same, sort.Search(len(same), func(i int) bool { return same[i].Due > h.Due }), h)
}

func (d *deliveries) remove(h *handover, offset int64) {
	same := d.awaited[h.Digest]
	switch {
	case offset != undelivered:
		delete(d.at, offset)
	case len(same) == 1:
		delete(d.awaited, h.Digest)
	case same[0] == h:
		d.awaited[h.Digest] = same[1:]
	default:
		from := sort.Search(len(same), func(i int) bool { return same[i].Due >= h.Due })
		i := from + slices.Index(same[from:], h)
		d.awaited[h.Digest] = slices.Delete(same, i, i+1)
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
	changed     []handover // not in the journal yet
}

// of returns a partition's handovers. The result is never nil.
func (l *handoverTable) of(tp mq.TopicPartition) *partitionHandovers {
	if p := l.byPartition[tp]; p != nil {
		return p
	}
	return &partitionHandovers{}
}

// load adds a handover, or replaces or drops the one with its ID.
func (l *handoverTable) load(h handover) {
	if l.byID == nil {
		l.byID, l.byPartition = map[string]*handover{}, map[mq.TopicPartition]*partitionHandovers{}
	}
	if old := l.byID[h.ID]; old != nil {
		p := l.byPartition[old.partition()]
		p.source.remove(old, old.Source)
		p.target.remove(old, old.Target)
		delete(l.byID, h.ID)
	}
	if h.Dropped {
		return
	}
	p := l.of(h.partition())
	l.byID[h.ID], l.byPartition[h.partition()] = &h, p
	p.source.add(&h, h.Source)
	p.target.add(&h, h.Target)
}

// put is load for a change, which the journal's next write makes durable.
func (l *handoverTable) put(h handover) {
	l.load(h)
	l.changed = append(l.changed, h)
}

// change puts a changed copy of a handover.
func (l *handoverTable) change(h *handover, edit func(*handover)) {
	next := *h
	edit(&next)
	l.put(next)
}

func (l *handoverTable) drop(h *handover) { l.change(h, func(h *handover) { h.Dropped = true }) }

// all returns the handovers for which a test holds.
func (l *handoverTable) all(test func(*handover) bool) (found []*handover) {
	for _, h := range l.byID {
		if test(h) {
			found = append(found, h)
		}
	}
	return found
}

// sourceDelivered reports whether a record of the source is the delivery of a handover, and notes that.
func (l *handoverTable) sourceDelivered(r *mq.Record) bool {
	p := l.byPartition[partitionOf(r)]
	if p == nil || p.source.at[r.Offset] != nil || len(p.source.awaited) == 0 {
		return p != nil && p.source.at[r.Offset] != nil
	}
	latest := r.Timestamp.UnixMilli()
	if r.LogAppendTime {
		latest += stampSlack
	}
	same := p.source.awaited[digestOf(r)]
	if len(same) == 0 || same[0].Due > latest {
		return false
	}
	l.change(same[0], func(h *handover) { h.Source = r.Offset })
	return true
}

// targetDelivered reports whether a record of the target that is no copy is the delivery of a handover, and notes that.
func (l *handoverTable) targetDelivered(r *mq.Record) bool {
	same := l.of(partitionOf(r)).target.awaited[digestOf(r)]
	if len(same) > 0 {
		l.change(likeliest(same), func(h *handover) { h.Target, h.Sure = r.Offset, true })
	}
	return len(same) > 0
}

// likeliest picks which of several identical delayed messages, sorted by due time, a delivery matches. It prefers a
// message that is confirmed and due, because matching an unconfirmed message could hide its loss.
func likeliest(same []*handover) *handover {
	now := time.Now().UnixMilli()
	for _, h := range same {
		if h.Due > now {
			break
		}
		if h.Sure {
			return h
		}
	}
	return same[0]
}

// targetRemoved handles an offset whose record the target has removed. It assumes that the record was the delivery of
// the handover that is due first.
func (l *handoverTable) targetRemoved(tp mq.TopicPartition, offset int64) bool {
	var first *handover
	for _, same := range l.of(tp).target.awaited {
		if first == nil || same[0].Due < first.Due {
			first = same[0]
		}
	}
	if first != nil {
		l.change(first, func(h *handover) { h.Target, h.Sure = offset, true })
	}
	return first != nil
}

// align corrects which of several equal messages count as delivered by the target, given those that wait there. Their
// records cannot be told apart, and the target need not deliver them in the order of the source's due times.
func (l *handoverTable) align(waiting map[string]*mq.DelayedMessage) {
	for _, h := range l.all(func(h *handover) bool { return h.Target != undelivered && waiting[h.ID] != nil }) {
		same := slices.Clone(l.of(h.partition()).target.awaited[h.Digest])
		if same = slices.DeleteFunc(same, func(other *handover) bool { return waiting[other.ID] != nil }); len(same) > 0 {
			other := likeliest(same)
			l.change(h, func(h *handover) { h.Target = undelivered })
			l.change(other, func(other *handover) { other.Target, other.Sure = h.Target, true })
		}
	}
}

// interleaves reports whether the target may have delivered delayed messages into the partition at or after p.sure.
func (l *handoverTable) interleaves(p *partition) bool {
	target := &l.of(p.TopicPartition).target
	return len(target.awaited) > 0 || (len(target.at) > 0 && target.last >= p.sure)
}

// cut drops the handovers whose deliveries the target has lost, from an offset on.
func (l *handoverTable) cut(tp mq.TopicPartition, end int64) {
	for offset, h := range l.of(tp).target.at {
		if offset >= end {
			l.drop(h)
		}
	}
}

// restart resets the delayed messages of a partition whose copy begins anew. The messages that the target had delivered
// are gone. The waiting messages may have been dropped, so they become unconfirmed.
func (l *handoverTable) restart(tp mq.TopicPartition) {
	if l.byPartition[tp] == nil {
		return
	}
	for _, h := range l.all(func(h *handover) bool { return h.partition() == tp }) {
		l.change(h, func(h *handover) { h.Dropped, h.Sure, h.Source = h.Target != undelivered, false, undelivered })
	}
}
