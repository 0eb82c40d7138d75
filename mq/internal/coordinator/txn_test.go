package coordinator_test

import (
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator"
	"github.com/vivarium-go/vivarium/mq/internal/core/fsm"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// journal is a state machine that records its inputs.
type journal struct {
	fsm.Calendar
	told  []string
	ready fsm.Ready
}

func (j *journal) note(format string, args ...any) {
	j.told = append(j.told, fmt.Sprintf(format, args...))
}

func (j *journal) Load(offset int64, key, _ []byte) error {
	j.note("%d %s", offset, key)
	return nil
}

func (j *journal) LoadTxn(offset, producer int64, key, _ []byte) error {
	j.note("%d %s of %d", offset, key, producer)
	return nil
}

func (j *journal) LoadMarker(offset, producer int64, commit bool) {
	j.note("%d ends %d, commit %t", offset, producer, commit)
}

func (j *journal) Tick(int64) {}

func (j *journal) Ready() (fsm.Ready, bool) {
	rd := j.ready
	j.ready = fsm.Ready{}
	return rd, len(rd.Writes)+len(rd.Effects) > 0
}

func (j *journal) Written(id uint64, offset int64, code kerr.Code) {
	j.note("write %d at %d: %d", id, offset, code)
}

func (j *journal) Fail(kerr.Code) { j.ready.Effects = append(j.ready.Effects, "last words") }

// write has records written, each named by its key.
func (j *journal) write(id uint64, txn *fsm.Txn, keys ...string) {
	w := fsm.Write{ID: id, Txn: txn}
	for _, k := range keys {
		w.Records = append(w.Records, fsm.Record{Key: []byte(k)})
	}
	j.ready.Writes = append(j.ready.Writes, w)
}

// keep begins a coordinator of journals that leads partition 0, and returns its shard.
func keep(t *testing.T, log *memoryLog, epoch int32, effect func(s *coordinator.Shard[*journal], effect any)) *coordinator.Shard[*journal] {
	c := coordinator.New(coordinator.Config[*journal]{
		New: func() *journal { return &journal{} }, Effect: effect, Logger: slog.New(slog.DiscardHandler),
	})
	c.Start()
	t.Cleanup(c.Close)
	c.Lead(0, log.lead(epoch), epoch)
	synctest.Wait()
	return c.Shard(0)
}

// told is what a shard's journal has noted.
func told(s *coordinator.Shard[*journal]) (out []string) {
	s.Do(func(j *journal, _ int64) { out = j.told })
	return out
}

// A transactional write is a batch of its own that names the producer. The next machine loads it as such, followed by
// the marker.
func TestWritesOfTransactions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &memoryLog{}
		s := keep(t, log, 1, nil)
		s.Do(func(j *journal, _ int64) {
			j.write(1, nil, "a")
			j.write(2, nil, "b")
			j.write(3, &fsm.Txn{Producer: 7, Epoch: 2, Guard: 5}, "c", "d")
			j.write(4, &fsm.Txn{Producer: 8}, "e")
			j.write(5, nil, "f")
		})
		synctest.Wait()
		require.Equal(t, []string{"write 1 at 0: 0", "write 2 at 1: 0", "write 3 at 2: 0", "write 4 at 4: 0", "write 5 at 5: 0"}, told(s))
		require.Equal(t, []uint64{0, 5, 0, 0}, log.guards)
		h, err := batch.ParseHeader(log.batches[1])
		require.NoError(t, err)
		require.True(t, h.IsTransactional())
		require.Equal(t, []any{int64(7), int16(2), int32(batch.NoSequence)}, []any{h.ProducerID, h.ProducerEpoch, h.BaseSequence})
		h, err = batch.ParseHeader(log.batches[3])
		require.NoError(t, err)
		require.Equal(t, []any{false, int64(batch.NoProducerID)}, []any{h.IsTransactional(), h.ProducerID})

		log.Append(1, batch.AppendMarker(nil, batch.Spec{ProducerID: 7}, batch.Marker{Type: batch.Commit}), 0, func(int64, kerr.Code) {})
		log.Append(1, batch.AppendMarker(nil, batch.Spec{ProducerID: 8}, batch.Marker{Type: batch.Abort}), 0, func(int64, kerr.Code) {})
		next := keep(t, log, 2, nil)
		require.Equal(t, []string{"0 a", "1 b", "2 c of 7", "3 d of 7", "4 e of 8", "5 f", "6 ends 7, commit true", "7 ends 8, commit false"}, told(next))
	})
}

// A machine without support for transactions ignores their records and markers.
func TestTransactionsAreNotForAll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &memoryLog{}
		s := keep(t, log, 1, nil)
		s.Do(func(j *journal, _ int64) { j.write(1, &fsm.Txn{Producer: 7}, "a") })
		synctest.Wait()
		log.Append(1, batch.AppendMarker(nil, batch.Spec{ProducerID: 7}, batch.Marker{Type: batch.Commit}), 0, func(int64, kerr.Code) {})
		c := start(t)
		c.Lead(0, log.lead(2), 2)
		synctest.Wait()
		require.Equal(t, kerr.None, c.Shard(0).Do(func(m *counters, _ int64) { require.Empty(t, m.values) }))
	})
}

// The log reports several batches at once, on any goroutine. The machine receives them in log order, and learns of a
// refused write immediately.
func TestWritesCompleteInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &memoryLog{}
		s := keep(t, log, 1, nil)
		log.hold()
		s.Do(func(j *journal, _ int64) {
			for id := range uint64(3) {
				j.write(id, &fsm.Txn{Producer: 7}, "a")
			}
		})
		synctest.Wait()
		log.pending[2]()
		log.pending[1]()
		require.Empty(t, told(s))
		log.lead(2)
		s.Do(func(j *journal, _ int64) { j.write(3, nil, "b") })
		synctest.Wait()
		log.pending[0]()
		require.Equal(t, []string{fmt.Sprintf("write 3 at -1: %d", kerr.NotCoordinator), "write 0 at 0: 0", "write 1 at 1: 0", "write 2 at 2: 0"}, told(s))
	})
}

// Events that occur while a partition is loading still reach its machine.
func TestReportsWaitForTheMachine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &memoryLog{}
		log.Append(0, batch.AppendMarker(nil, batch.Spec{}, batch.Marker{}), 0, func(int64, kerr.Code) {})
		log.failures = 1
		s := keep(t, log, 1, nil)
		require.Equal(t, kerr.CoordinatorLoadInProgress, s.Available())
		for i := range 2 {
			s.Report(func(j *journal, _ int64) { j.note("report %d", i) })
		}
		for s.Available() != kerr.None {
			synctest.Wait()
			testwait.Sleep(coordinator.TickPeriod)
		}
		s.Report(func(j *journal, _ int64) { j.note("report 2") })
		require.Equal(t, []string{"0 ends 0, commit false", "report 0", "report 1", "report 2"}, told(s))
		s.Close()
		s.Report(func(*journal, int64) { t.Error("the machine has ended") })
	})
}

// Effects are carried out in order, also those that effects lead to, and none once the machine has ended.
func TestEffects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var done []any
		s := keep(t, &memoryLog{}, 1, func(s *coordinator.Shard[*journal], effect any) {
			done = append(done, effect)
			switch effect {
			case 1:
				s.Do(func(j *journal, _ int64) { j.ready.Effects = []any{4} })
				require.Equal(t, []any{1}, done, "they do not overtake others")
			case 4:
				s.Close()
			}
		})
		s.Do(func(j *journal, _ int64) { j.ready.Effects = []any{1, 2, 3} })
		require.Equal(t, []any{1, 2, 3, 4}, done)
		require.Equal(t, kerr.NotCoordinator, s.Do(func(*journal, int64) {}))
	})
}
