package sicknode

import (
	"slices"
	"strings"
	"testing"

	"github.com/anishathalye/porcupine"
	"github.com/stretchr/testify/require"
)

// plant changes a correct history or its log. want is part of what the checker must then say.
type plant struct {
	name   string
	change func(h *history, log []entry) []entry
	want   string
}

func without(i int) func(*history, []entry) []entry {
	return func(_ *history, log []entry) []entry { return slices.Delete(log, i, i+1) }
}

func with(e entry) func(*history, []entry) []entry {
	return func(_ *history, log []entry) []entry { return append(log, e) }
}

func requireFinds(t *testing.T, check func(history, []entry) []string, h history, log []entry, plants []plant) {
	require.Empty(t, check(h, log), "without a plant")
	for _, p := range plants {
		changed := history{slices.Clone(h.writes), slices.Clone(h.deliveries), h.followed}
		changedLog := p.change(&changed, slices.Clone(log))
		require.Contains(t, strings.Join(check(changed, changedLog), "\n"), p.want, p.name)
	}
}

func wrote(o outcome, entries ...entry) write { return write{entries, o} }

func deliveries(entries ...entry) (all []delivery) {
	for _, e := range entries {
		all = append(all, delivery{entry: e})
	}
	return all
}

func TestRecordsCheckerFindsPlantedFaults(t *testing.T) {
	log := []entry{{0, 0, "", 1}, {0, 1, "", 2}, {0, 2, "", 5}}
	h := history{
		writes: []write{
			wrote(acknowledged, log[0]), wrote(unknown, entry{0, noOffset, "", 2}), wrote(unknown, entry{0, noOffset, "", 3}),
			wrote(refused, entry{0, noOffset, "", 4}), wrote(acknowledged, log[2]),
		},
		deliveries: deliveries(log[0], log[0], log[1], log[2]), // a group may read a record again
		followed:   true,
	}
	requireFinds(t, checkRecords, h, log, []plant{
		{"a loss", without(2), "lost: value 5 at 0/2"},
		{"a loss that only the reader can tell", without(1), "taken back: a reader got value 2 at 0/1"},
		{"a duplicate", with(entry{0, 3, "", 1}), "duplicate: value 1 at 0/0 and value 1 at 0/3"},
		{"a refused record", with(entry{0, 3, "", 4}), "refused or aborted, but readable: value 4"},
		{"a damaged record", with(entryOf(0, 3, nil, payload(3)[1:])), "never written: value -2"},
		{"an offset used twice", with(entry{0, 2, "", 3}), "out of order: value 3 at 0/2"},
		{"another offset", func(_ *history, log []entry) []entry {
			log[2].offset++
			return log
		}, "moved: value 5 at 0/3"},
		{"a skipped record", func(h *history, log []entry) []entry {
			h.deliveries = h.deliveries[2:]
			return log
		}, "never delivered: value 1"},
	})
}

func TestTransactionsCheckerFindsPlantedFaults(t *testing.T) {
	log := []entry{{0, 0, "", 1}, {0, 4, "", 5}, {1, 0, "", 2}, {1, 4, "", 6}}
	h := history{writes: []write{
		wrote(acknowledged, log[0], log[2]),
		wrote(refused, entry{0, 2, "", 3}, entry{1, 2, "", 4}),
		wrote(unknown, log[1], log[3]),
		wrote(unknown, entry{0, 6, "", 7}, entry{1, 6, "", 8}),
	}}
	requireFinds(t, checkTransactions, h, log, []plant{
		{"a loss", without(0), "lost: value 1"},
		{"half of a commit whose outcome is unknown", without(3), "half committed: [value 5 at 0/4 value 6 at 1/4]"},
		{"half of an abort whose outcome is unknown", with(entry{1, 6, "", 8}), "half committed: [value 7"},
		{"an aborted record", with(entry{1, 2, "", 4}), "refused or aborted, but readable: value 4"},
		{"an aborted record that the reader got", func(h *history, log []entry) []entry {
			h.deliveries = deliveries(entry{1, 2, "", 4})
			return log
		}, "taken back: a reader got value 4"},
	})
}

func TestQueueCheckerFindsPlantedFaults(t *testing.T) {
	log := []entry{{0, 0, "k", 1}, {0, 1, "k", 2}}
	h := history{
		writes:     []write{wrote(acknowledged, entry{0, noOffset, "k", 1}), wrote(acknowledged, entry{0, noOffset, "k", 2})},
		deliveries: []delivery{{log[0], false}, {log[0], true}, {log[1], true}},
		followed:   true,
	}
	requireFinds(t, checkQueue, h, log, []plant{
		{"a lost message", without(1), "lost: value 2"},
		{"a skipped message", func(h *history, log []entry) []entry {
			h.deliveries = h.deliveries[:2]
			return log
		}, "never delivered: value 2"},
		{"a lost acceptance", func(h *history, log []entry) []entry {
			h.deliveries = append(h.deliveries, delivery{log[0], false})
			return log
		}, "delivered after its acceptance: value 1"},
	})
}

func TestCompactedCheckerFindsPlantedFaults(t *testing.T) {
	log := []entry{{0, 0, "a", 1}, {0, 1, "a", 2}, {0, 2, "b", 3}, {0, 3, "b", tombstone}, {0, 6, "d", 6}, {0, 8, "e", 9}}
	h := history{writes: []write{
		wrote(acknowledged, log[0]), wrote(acknowledged, log[1]), wrote(acknowledged, log[2]), wrote(acknowledged, log[3]),
		wrote(acknowledged, entry{0, 4, "c", 4}), wrote(acknowledged, entry{0, 5, "c", tombstone}),
		wrote(acknowledged, log[4]), wrote(refused, entry{0, noOffset, "d", 7}),
		wrote(acknowledged, entry{0, 7, "e", 8}), wrote(unknown, entry{0, noOffset, "e", 9}),
	}}
	requireFinds(t, checkCompacted, h, log, []plant{
		{"a lost value", without(1), "stale: key a ends with value 1"},
		{"a lost tombstone", without(3), "stale: key b ends with value 3"},
		{"a lost key", without(4), "lost: key d"},
		{"a lost key whose last outcome is unknown", without(5), "lost: key e"},
		{"a refused value", with(entry{0, 9, "d", 7}), "never written: key d"},
		{"a value at another offset", with(entry{0, 9, "a", 2}), "never written: key a"},
	})
}

func TestRegisterCheckerFindsPlantedFaults(t *testing.T) {
	read := func(version int32, id int) registerOp { return registerOp{state: registerState{version, id}} }
	set := func(version int32, id int, o outcome) registerOp {
		return registerOp{true, registerState{version, id}, o}
	}
	check := func(last ...registerOp) error {
		var ops []porcupine.Operation
		first := []registerOp{read(0, 0), set(0, 1, acknowledged), set(0, 2, refused), set(1, 3, unknown), read(1, 1)}
		for i, op := range append(first, last...) {
			ops = append(ops, operation(op, int64(2*i), int64(2*i+1)))
		}
		return checkRegister(ops)
	}
	require.NoError(t, check(read(2, 3)), "the unknown write takes effect late")
	require.NoError(t, check(set(1, 4, acknowledged), read(2, 4)), "the unknown write never takes effect")
	require.Error(t, check(read(0, 0)), "a lost write")
	require.Error(t, check(read(2, 3), read(1, 1)), "a stale read")
	require.Error(t, check(read(2, 2)), "a refused write")
	require.Error(t, check(set(1, 4, acknowledged), set(1, 5, acknowledged)), "two writes of one version")
	require.Error(t, check(set(1, 4, refused), read(1, 1)), "a refusal without a reason")
}
