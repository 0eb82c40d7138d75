//go:build integration

package transfer

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/storage/redriven"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/table"
)

func TestTranslatedMarksCoverTheSameRecords(t *testing.T) {
	for seed := range uint64(500) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var m offsetMap
		var marks redriven.Set
		for offset := range int64(30) {
			if rng.IntN(2) == 0 {
				m.addCopies(offset, 1)
			}
			if rng.IntN(2) == 0 {
				marks.Add(offset, offset+1)
			}
		}

		got, ok := parseMarks("mail.redrive", encodeMarks(translateMarks(&m, marks)))
		require.True(t, ok, "seed %d", seed)
		require.LessOrEqual(t, got.End(), m.targetEnd, "seed %d", seed)
		for offset := range m.targetEnd {
			require.Equal(t, marks.Has(m.toSource(offset)), got.Has(offset), "seed %d", seed)
		}
	}
}

// letters returns the values of a queue's dead letters, joined, and their references by value.
func (p *pair) letters(q *mq.Queue) (values string, refs map[string]string) {
	refs = map[string]string{}
	for m, err := range q.DeadLetters(p.t.Context()) {
		require.NoError(p.t, err)
		values += string(m.Value)
		refs[string(m.Value)] = m.Ref
	}
	return values, refs
}

func (p *pair) requireLetters(q *mq.Queue, want string) {
	p.t.Helper()
	got, _ := p.letters(q)
	require.Equal(p.t, want, got)
}

func (p *pair) drop(q *mq.Queue, value string) {
	_, refs := p.letters(q)
	_, err := q.DropLetters(p.t.Context(), refs[value])
	require.NoError(p.t, err)
}

// reject gives the source's queue more dead letters, and returns that queue in both clusters.
func (p *pair) reject(values ...string) (source, target *mq.Queue) {
	cfg := mq.QueueConfig{DeadLetters: "t.dead"}
	source = p.queue(p.Source, cfg)
	for _, value := range values {
		p.post(source, 0, value)
		p.receive(source, func(*mq.Message) error { return mq.Reject(nil) })
	}
	return source, p.queue(p.Target, cfg)
}

func TestMarksOfAQueue(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		p.Groups = func(name string) bool { return name == "mail" }
		source, target := p.reject("a", "b", "c", "d", "e", "f", "g")
		p.drop(source, "c")
		_, err := p.Source.DeleteRecords(t.Context(), "t.dead", map[int32]int64{0: 1})
		require.NoError(t, err)

		following := p.Config
		following.Follow = true
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		var running sync.WaitGroup
		running.Go(func() { _, err = Copy(ctx, following) })
		testwait.Sleep(10 * time.Second)
		p.requireLetters(target, "bdefg")
		p.drop(source, "e") // changes only the position's metadata
		testwait.Sleep(2 * time.Second)
		p.requireLetters(target, "bdfg")
		stop()
		running.Wait()
		require.NoError(t, err)

		p.drop(source, "g")
		p.fails(Verify, `group "mail.redrive" marks other dead letters of t.dead/0`)
		p.copy()
		p.requireLetters(target, "bdf")
		p.verified()

		p.drop(target, "b")
		p.drop(source, "f")
		p.copy()
		p.requireLetters(target, "d")
		require.Contains(t, p.log.String(), "keeps those marks")
	})
}

// Table.Process writes its dead letters in transactions, whose markers take offsets only in the source.
func TestMarksOfATable(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		p.create(p.Source, 1, nil)
		service := p.source.Connect()
		balances, err := table.Open(t.Context(), service, table.Config[int]{Topic: "balances"})
		require.NoError(t, err)
		service.Go(func(ctx context.Context) error {
			cfg := table.ProcessConfig{Input: "t", DeadLetters: "t.dead"}
			return balances.Process(ctx, cfg, func(*mq.Transaction, *mq.Record, *int) error { return mq.Reject(nil) })
		})
		for i := range 6 {
			p.send(p.Source, &mq.Record{Topic: "t", Key: []byte("ann"), Value: fmt.Append(nil, i)})
			testwait.Sleep(2 * time.Second)
		}
		require.NoError(t, service.Shutdown(t.Context()))

		dead := func(c *mq.Client) *mq.Queue {
			q, err := c.NewQueue(mq.QueueConfig{Name: "balances.process", Topic: "t", DeadLetters: "t.dead"})
			require.NoError(t, err)
			return q
		}
		p.drop(dead(p.Source), "2")
		p.copy()
		p.requireLetters(dead(p.Target), "01345")
		p.verified()

		const group = "balances.process.redrive"
		untranslated, err := p.Source.CommittedOffsets(t.Context(), group)
		require.NoError(t, err)
		require.NoError(t, p.Target.CommitOffsets(t.Context(), group, untranslated))
		p.fails(Verify, "marks other dead letters")
		require.NoError(t, p.Target.DeleteGroups(t.Context(), group))
		p.copy()
		p.requireLetters(dead(p.Target), "01345")
	})
}

// The marks reach beyond the end of their leader epoch, as after the loss of the log's last records.
func TestMarksOfLostLettersHideNoNewOnes(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		p.reject("a")
		_, err := p.Source.RoundTrip(t.Context(), 1, &kmsg.OffsetCommitRequest{
			Version: 8, Group: "mail.redrive", Generation: -1,
			Topics: []kmsg.OffsetCommitRequestTopic{{Topic: "t.dead", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 2, LeaderEpoch: 0}}}},
		})
		require.NoError(t, err)
		p.source.Stop(1)
		p.source.Restart(1)

		source, target := p.reject("b", "c")
		p.copy()
		p.verified()
		p.requireLetters(source, "bc")
		p.requireLetters(target, "bc")
	})
}

func TestBrokersRemoveDroppedLettersAfterACopy(t *testing.T) {
	withPair(t, mq.Config{}, mq.Config{}, func(t *testing.T, p *pair) {
		p.Groups = func(name string) bool { return name == "mail" }
		source, target := p.queue(p.Source, mq.JobQueue("t")), p.queue(p.Target, mq.JobQueue("t"))
		reject := func(values ...string) {
			for _, value := range values {
				p.post(source, 0, value)
				p.receive(source, func(*mq.Message) error { return mq.Reject(nil) })
			}
		}
		reject("a", "b", "c", "d")
		p.copy()
		p.drop(source, "b")
		p.drop(source, "d")
		testwait.Sleep(4 * time.Minute) // the source's walk leaves an empty last batch

		p.copy()
		sum, err := Verify(t.Context(), p.Config)
		require.NoError(t, err)
		require.Zero(t, sum.Behind)
		reject("e")
		p.copy()
		p.requireLetters(target, "ace")
	})
}
