package table

import (
	"bytes"
	"cmp"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// A table's content is one row for each key (tree.go). A key normally lives in one partition, but added partitions or a
// producer with another partitioner can put it in several. Offsets do not order records across partitions, so a row
// keeps one version for each partition, and the version with the latest timestamp wins.

// version is the last record of a key in one partition.
type version struct {
	partition int32
	offset    int64
	millis    int64
	value     []byte // nil: a tombstone
}

// row is a key with its versions, the winning one first. It has several only if the key was written to several
// partitions. A row is never modified, so snapshots and watchers share it.
type row struct {
	key      string
	versions []version
}

// value returns nil if the key is deleted or unknown.
func (r row) value() []byte {
	if len(r.versions) == 0 {
		return nil
	}
	return r.versions[0].value
}

// sameWrite reports whether both rows show the same write, or both no value.
func (r row) sameWrite(other row) bool {
	if r.value() == nil || other.value() == nil {
		return r.value() == nil && other.value() == nil
	}
	a, b := r.versions[0], other.versions[0]
	return a.partition == b.partition && a.offset == b.offset && bytes.Equal(a.value, b.value)
}

// onlyTombstones reports whether no partition has a value for the key.
func (r row) onlyTombstones() bool {
	return !slices.ContainsFunc(r.versions, func(v version) bool { return v.value != nil })
}

// partitionOf returns the partition that a key is written to, among n.
func partitionOf(key string, n int) int32 {
	return mq.DefaultPartitioner(&mq.Record{Key: []byte(key)}, int32(n), 0)
}

// withVersion returns a copy of the row in which v replaces the version from v's partition. n is the number of
// partitions. The order of calls for different partitions does not matter, so all tables agree.
func (r row) withVersion(v version, n int) row {
	versions := append(make([]version, 0, max(len(r.versions), 1)), v)
	for _, old := range r.versions {
		if old.partition != v.partition {
			versions = append(versions, old)
		}
	}
	if len(versions) > 1 {
		// Among equal timestamps the key's own partition wins, and then the partitions after it.
		first := partitionOf(r.key, n)
		rank := func(v version) int32 { return (v.partition - first + int32(n)) % int32(n) }
		slices.SortFunc(versions, func(a, b version) int { return cmp.Or(cmp.Compare(b.millis, a.millis), cmp.Compare(rank(a), rank(b))) })
	}
	return row{r.key, versions}
}

// recordsToWrite returns the records that set the key's value, or delete the key if value is nil, in a topic of n
// partitions. The first goes to the key's own partition. A deletion adds a tombstone for each value in another one.
//
// The first record must win, so it is dated after the key's other versions. It is also dated after
// misplacedTombstoneAt, the latest time of the tombstones in other partitions that the table has already dropped.
func (r row) recordsToWrite(topic string, n int, value []byte, misplacedTombstoneAt time.Time) []*mq.Record {
	key := []byte(r.key)
	write := &mq.Record{Topic: topic, Partition: partitionOf(r.key, n), Key: key, Value: value, Timestamp: time.Now()}
	dateAfter(write, misplacedTombstoneAt)

	records := []*mq.Record{write}
	for _, v := range r.versions {
		if v.partition == write.Partition {
			continue
		}
		dateAfter(write, time.UnixMilli(v.millis)) // the clock of v's writer may be ahead
		if value == nil && v.value != nil {
			// This tombstone has the timestamp of the value, so that it hides no later write in another partition.
			records = append(records, &mq.Record{Topic: topic, Partition: v.partition, Key: key, Timestamp: time.UnixMilli(max(v.millis, 0))})
		}
	}
	return records
}

// dateAfter raises a record's timestamp to at least a millisecond after t.
func dateAfter(record *mq.Record, t time.Time) {
	if least := t.Add(time.Millisecond); least.After(record.Timestamp) {
		record.Timestamp = least
	}
}

// liveRows yields the rows that have a value, from a key on.
func liveRows(all *rows, from string) iter.Seq[row] {
	return func(yield func(row) bool) {
		all.ascend(from, func(r row) bool { return r.value() == nil || yield(r) })
	}
}

// difference yields the changes that lead from old to now among the keys with a prefix, deletions first.
func difference(old, now *rows, prefix string) iter.Seq[row] {
	return func(yield func(row) bool) {
		for r := range liveRows(old, prefix) {
			if !strings.HasPrefix(r.key, prefix) {
				break
			}
			if now.get(r.key).value() == nil && !yield(row{key: r.key}) {
				return
			}
		}
		for r := range liveRows(now, prefix) {
			if !strings.HasPrefix(r.key, prefix) {
				break
			}
			if !old.get(r.key).sameWrite(r) && !yield(r) {
				return
			}
		}
	}
}
