package backlog_test

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/mqtt/filter"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/backlog"
	"github.com/vivarium-go/vivarium/mq/mqtt/internal/session"
)

var partition = backlog.Partition{Log: "log"}

// model is an index beside the log that it caches.
type model struct {
	*backlog.Index
	log []*session.Message
}

func (m *model) append(topic string) {
	offset := int64(len(m.log))
	m.log = append(m.log, &session.Message{Log: partition.Log, Offset: offset, Topic: topic, Size: 200})
	m.scan(offset, offset+1)
}

func (m *model) scan(from, to int64) {
	for _, message := range m.log[from:to] {
		m.Note(message.Position, message.Topic, func() *session.Message { return message })
		m.Scanned(partition, message.Offset, message.Offset+1)
	}
}

// check compares what the index claims to have with the log, and returns from which offset it has all.
func (m *model) check(t *testing.T, filters ...string) int64 {
	var subs []*session.Subscription
	for _, f := range filters {
		subs = append(subs, &session.Subscription{Filter: f})
	}
	since := m.Since(subs, partition, int64(len(m.log)))
	if since == math.MaxInt64 {
		return since
	}

	m.checkRead(t, subs, since, int64(len(m.log)))
	earlier := max(since-30, 0)
	m.checkRead(t, subs, earlier, m.Until(subs, partition, earlier))
	require.EqualValues(t, len(m.log), m.Until(subs, partition, since))
	return since
}

func (m *model) checkRead(t *testing.T, subs []*session.Subscription, from, to int64) {
	var want, got []int64 // an offset for each match
	for _, message := range m.log[from:to] {
		for _, sub := range subs {
			if filter.Match(sub.Filter, message.Topic) {
				want = append(want, message.Offset)
			}
		}
	}
	for message, matching := range m.Read(subs, partition, from) {
		if message.Offset >= to {
			break
		}
		got = append(got, slices.Repeat([]int64{message.Offset}, len(matching))...)
	}
	require.Equal(t, want, got)
}

func TestIndexHasAllThatItClaims(t *testing.T) {
	for _, seed := range sim.Seeds(t, "0-7", "0-1") {
		random := rand.New(rand.NewPCG(seed, 0))
		bytesMax := 8 << 10 << (seed % 8)
		m, sessions, served := &model{Index: backlog.New(bytesMax)}, map[string][]string{}, 0
		for range 6000 {
			name, end := fmt.Sprint(random.IntN(12)), int64(len(m.log))
			offset := max(end-random.Int64N(100), 0)
			switch random.IntN(20) {
			case 0, 1, 2:
				all := []string{fmt.Sprint(random.IntN(20), "/#"), fmt.Sprint("+/", random.IntN(20)), "#"}
				sessions[name] = all[:random.IntN(4)]
				m.SetSession(name, sessions[name], session.Offsets{partition.Log: {offset}})
			case 3:
				m.scan(offset, min(offset+random.Int64N(1+20*int64(seed%4)), end))
			case 4:
				if len(sessions[name]) > 0 && m.check(t, sessions[name]...) < end {
					served++
				}
			default:
				m.append(fmt.Sprint(random.IntN(20), "/", random.IntN(20)))
			}
			require.True(t, m.Bytes() <= bytesMax, "seed %d", seed)
		}
		require.Greater(t, served, 50)

		for name := range sessions {
			m.SetSession(name, nil, nil)
		}
		require.Zero(t, m.Bytes())
	}
}

func TestOneScanServesAllSessions(t *testing.T) {
	m := &model{Index: backlog.New(1 << 20)}
	for i := range 600 { // more than the index remembers scans of
		m.append(fmt.Sprint(i))
		m.SetSession(fmt.Sprint(i), []string{fmt.Sprint(i)}, nil)
	}
	for i := range int64(600) {
		require.Greater(t, m.check(t, fmt.Sprint(i)), i)
	}

	m.scan(0, 600)
	for i := range 600 {
		require.Zero(t, m.check(t, fmt.Sprint(i)))
	}
}

func TestGreedyFilterEvictsOnlyItsOwnMessages(t *testing.T) {
	for _, bytesMax := range []int{64 << 10, 64 << 20} {
		m := &model{Index: backlog.New(bytesMax)}
		m.SetSession("greedy", []string{"#"}, nil)
		m.SetSession("device", []string{"command"}, nil)
		m.append("command")
		for range 20_000 {
			m.append("other")
		}
		require.Zero(t, m.check(t, "command"))
		require.Positive(t, m.check(t, "#"))
	}
}
