package tree

import (
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// A quota on /a/b is two znodes, as in ZooKeeper (Quotas, StatsTrack):
//
//	/zookeeper/quota/a/b/zookeeper_limits  what clients allow:  count=10,bytes=1000=;byteHardLimit=2000;countHardLimit=20
//	/zookeeper/quota/a/b/zookeeper_stats   what the tree counts: count=7,bytes=512
//
// count is the number of znodes, including /a/b, and bytes is the size of their data. A missing limit, or -1, means no
// limit. A znode counts only towards the nearest quota above it, and a quota on the root is ignored. Usage is computed
// when the stats znode is created. Later updates change only its data: they fire no watch, and change no version or
// zxid.
const (
	quotaLimitsName = "/zookeeper_limits"
	quotaStatsName  = "/zookeeper_stats"
)

// quota is the paths of a quota's znodes.
type quota struct{ limits, stats string }

// target returns the path that the quota is on.
func (q quota) target() string { return q.limits[len(quotaPath) : len(q.limits)-len(quotaLimitsName)] }

// quotaTarget returns P for a path of the form /zookeeper/quota + P + last. ok is false for all other paths.
func quotaTarget(path, last string) (target string, ok bool) {
	if len(path) <= len(quotaPath) || path[:len(quotaPath)] != quotaPath {
		return "", false
	}
	return strings.CutSuffix(path[len(quotaPath):], last)
}

// The values of indexQuota's parameter gone.
const znodeInserted, znodeRemoved = false, true

// indexQuota updates the index of quotas after a znode was inserted or removed.
func (t *Tree) indexQuota(path string, gone bool) {
	target, ok := quotaTarget(path, quotaLimitsName)
	if !ok || target == "" {
		return
	}
	if t.inMulti {
		previous, existed := t.quotas[target]
		t.quotasUndo = append(t.quotasUndo, quotaUndo{target, previous, existed})
	}

	if gone {
		delete(t.quotas, target)
		return
	}
	if t.quotas == nil {
		t.quotas = map[string]quota{}
	}
	t.quotas[target] = quota{limits: quotaPath + target + quotaLimitsName, stats: quotaPath + target + quotaStatsName}
}

// rollBackQuotas undoes the current multi's changes to the index of quotas.
func (t *Tree) rollBackQuotas() {
	for _, u := range slices.Backward(t.quotasUndo) {
		delete(t.quotas, u.target)
		if u.existed {
			t.quotas[u.target] = u.previous
		}
	}
}

// quotaUndo is the state of Tree.quotas[target] before a multi changed it.
type quotaUndo struct {
	target   string
	previous quota
	existed  bool
}

// quotaAbove returns the nearest quota on a znode or above it.
func (t *Tree) quotaAbove(path string) (quota, bool) {
	for len(path) > 1 {
		if q, ok := t.quotas[path]; ok {
			return q, true
		}
		path = path[:max(strings.LastIndexByte(path, '/'), 0)]
	}
	return quota{}, false
}

// checkQuota returns CodeQuotaExceeded if adding bytes and count at path would exceed a hard limit. It then records the
// quota's path in res. Limits hold only if the transaction says that they are enforced, and never for the server's own
// writes.
func (t *Tree) checkQuota(txn *Txn, path string, bytes, count int64, res *Result) jute.Code {
	if len(t.quotas) == 0 || txn.Features&FeatureEnforceQuota == 0 || txn.Features&FeatureInternal != 0 {
		return jute.CodeOK
	}
	q, ok := t.quotaAbove(path)
	if !ok {
		return jute.CodeOK
	}
	limits := t.readTrack(q.limits)
	stats := t.readTrack(q.stats)
	if exceeds(count, stats.value(trackCount), limits.value(trackCountHard)) || exceeds(bytes, stats.value(trackBytes), limits.value(trackBytesHard)) {
		res.RefusedBy = q.target()
		return jute.CodeQuotaExceeded
	}
	return jute.CodeOK
}

// exceeds reports whether a nonzero change leaves the usage above a limit.
func exceeds(diff, have, limit int64) bool { return diff != 0 && limit > -1 && have+diff > limit }

// addQuotaUsage adds bytes and count to the usage of the nearest quota, and records in res if a limit is exceeded.
func (t *Tree) addQuotaUsage(path string, bytes, count int64, res *Result) {
	if len(t.quotas) == 0 || (bytes == 0 && count == 0) {
		return
	}
	q, ok := t.quotaAbove(path)
	if !ok {
		return
	}

	stats := t.readTrack(q.stats)
	limits := t.readTrack(q.limits)
	if exceeds(count, stats.value(trackCount), limits.effectiveLimit(trackCount, trackCountHard)) ||
		exceeds(bytes, stats.value(trackBytes), limits.effectiveLimit(trackBytes, trackBytesHard)) {
		res.OverQuota = q.target()
	}
	stats = stats.set(trackCount, stats.value(trackCount)+count).set(trackBytes, stats.value(trackBytes)+bytes)
	t.storeQuotaUsage(q.stats, stats)
}

// recountQuota computes a quota's usage, if path is the quota's stats znode.
func (t *Tree) recountQuota(path string) {
	target, ok := quotaTarget(path, quotaStatsName)
	if !ok {
		return
	}
	var count, bytes int64
	root, _ := t.lookup(target)
	for stack := []*entry{root}; len(stack) > 0; {
		e := stack[len(stack)-1]
		stack = stack[:len(stack)-1]
		if v := e.live(); v != nil { // the znode's current version; nil if it does not exist
			count++
			bytes += int64(len(v.data))
			v.children.each(func(c *entry) bool { stack = append(stack, c); return true })
		}
	}
	t.storeQuotaUsage(path, quotaTrack(nil).set(trackCount, count).set(trackBytes, bytes))
}

// storeQuotaUsage replaces a znode's data, if the znode exists, without changing its versions or firing watches.
func (t *Tree) storeQuotaUsage(path string, track quotaTrack) {
	e, v := t.lookup(path)
	if v == nil {
		return
	}
	v = t.writable(e)
	t.stats.DataBytes -= int64(len(v.data))
	v.data = track.append(nil)
	t.stats.DataBytes += int64(len(v.data))
	v.dataSum = hashData(v.data)
	t.updateDigest(e, v)
}

// quotaTrack is the parsed data of a limits or stats znode, like ZooKeeper's StatsTrack: a list of named numbers.
type quotaTrack []quotaNumber

type quotaNumber struct {
	name  string
	value int64
}

const (
	trackCount     = "count"
	trackBytes     = "bytes"
	trackCountHard = "countHardLimit"
	trackBytesHard = "byteHardLimit"
)

// quotaBytesMax bounds the data of a quota's znode, because every write under the quota parses it.
const quotaBytesMax = 512

// readTrack reads a quota's znode.
func (t *Tree) readTrack(path string) quotaTrack {
	_, v := t.lookup(path)
	return v.quotaTrack()
}

// quotaTrack parses a quota's znode. It returns nil if the znode is missing, too large or malformed.
func (v *version) quotaTrack() quotaTrack {
	if v == nil || len(v.data) > quotaBytesMax {
		return nil
	}
	track, _ := parseQuotaTrack(string(v.data))
	return track
}

// parseQuotaTrack takes name=value pairs between commas and semicolons. It ignores a second "=" after a value, which
// ZooKeeper writes for its older versions.
func parseQuotaTrack(s string) (track quotaTrack, ok bool) {
	for pair := range strings.FieldsFuncSeq(s, func(c rune) bool { return c == ',' || c == ';' }) {
		name, rest, _ := strings.Cut(pair, "=")
		number, _, _ := strings.Cut(rest, "=")
		value, err := strconv.ParseInt(number, 10, 64)
		if err != nil {
			return nil, false
		}
		track = track.set(name, value)
	}
	return track, true
}

// value returns a number, -1 if it is not there.
func (k quotaTrack) value(name string) int64 {
	for i := range k {
		if k[i].name == name {
			return k[i].value
		}
	}
	return -1
}

// effectiveLimit returns the limit that is worth a warning: the hard one if there is one.
func (k quotaTrack) effectiveLimit(name, hard string) int64 {
	if limit := k.value(hard); limit > -1 {
		return limit
	}
	return k.value(name)
}

// set returns the track with a number changed or added.
func (k quotaTrack) set(name string, value int64) quotaTrack {
	for i := range k {
		if k[i].name == name {
			k[i].value = value
			return k
		}
	}
	return append(k, quotaNumber{name, value})
}

// append writes the track as StatsTrack.toString does: count and bytes first, then the others by name.
func (k quotaTrack) append(dst []byte) []byte {
	dst = strconv.AppendInt(append(dst, trackCount+"="...), k.value(trackCount), 10)
	dst = strconv.AppendInt(append(dst, ","+trackBytes+"="...), k.value(trackBytes), 10)
	others := slices.DeleteFunc(slices.Clone(k), func(n quotaNumber) bool { return n.name == trackCount || n.name == trackBytes })
	slices.SortFunc(others, func(a, b quotaNumber) int { return strings.Compare(a.name, b.name) })
	separator := "=;" // the extra "=" is for older versions of ZooKeeper
	for _, n := range others {
		dst = append(append(append(dst, separator...), n.name...), '=')
		dst = strconv.AppendInt(dst, n.value, 10)
		separator = ";"
	}
	return dst
}
