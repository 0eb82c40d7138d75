package api

import (
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/batch"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// growingLog is a partition with a byte for each offset.
type growingLog struct {
	fakePartition
	mu       sync.Mutex
	end      int64
	watchers []backend.Watcher
	sly      bool   // the log grows right after the next read
	leftover []byte // what a read at the end returns
}

func (p *growingLog) Read(dst []byte, r *backend.Read) ([]byte, backend.ReadResult) {
	p.mu.Lock()
	end, sly := p.end, p.sly
	p.sly = false
	p.mu.Unlock()
	if sly {
		p.grow()
	}
	if r.Offset == end {
		dst = append(dst, p.leftover...)
	}
	return append(dst, make([]byte, max(end-r.Offset, 0))...), backend.ReadResult{HighWatermark: end, DivergingEpoch: -1}
}

func (p *growingLog) grow() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.end++
	for _, w := range p.watchers {
		w.Wake()
	}
}

func (p *growingLog) Watch(w backend.Watcher, _ bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.watchers = append(p.watchers, w)
}

func (p *growingLog) Unwatch(w backend.Watcher) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.watchers = slices.DeleteFunc(p.watchers, func(x backend.Watcher) bool { return x == w })
}

// tailing is a consumer's connection to a broker with such logs.
type tailing struct {
	backend.Logs
	t    *testing.T
	c    net.Conn
	logs [keptPartsMax + 1]growingLog
}

func (f *tailing) Find(_ string, i int32) (backend.Partition, kerr.Code) {
	return &f.logs[i], kerr.None
}

// ask fetches from the end of the partitions from up to to.
func (f *tailing) ask(bytesMin, from, to int32) {
	topic := kmsg.FetchRequestTopic{Topic: "t"}
	for i := from; i < to; i++ {
		p := kmsg.NewFetchRequestTopicPartition()
		p.Partition, p.FetchOffset, p.PartitionMaxBytes = i, f.logs[i].end, 100
		topic.Partitions = append(topic.Partitions, p)
	}
	req := kmsg.NewPtrFetchRequest()
	req.Version, req.MinBytes, req.MaxWaitMillis, req.Topics = 12, bytesMin, 1000, []kmsg.FetchRequestTopic{topic}
	_, err := f.c.Write(kmsg.NewRequestFormatter().AppendRequest(nil, req, 42))
	require.NoError(f.t, err)
	synctest.Wait()
}

// gets expects a number of bytes from the first partition, after an exact virtual time.
func (f *tailing) gets(bytes int, after time.Duration) {
	f.t.Helper()
	began := time.Now()
	resp := receive(f.t, f.c, &kmsg.FetchRequest{Version: 12}).(*kmsg.FetchResponse)
	require.Len(f.t, resp.Topics[0].Partitions[0].RecordBatches, bytes)
	require.Equal(f.t, after, time.Since(began))
}

func (f *tailing) watches() (n int) {
	synctest.Wait()
	for i := range f.logs {
		n += len(f.logs[i].watchers)
	}
	return n
}

func TestFetchesThatWait(t *testing.T) {
	for name, story := range map[string]func(*tailing){
		"a leftover comes at once, and then ever later": func(f *tailing) {
			f.logs[0].leftover = ofFive(0, 0)
			for _, millis := range []time.Duration{0, 1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1000, 1000} {
				f.ask(1, 0, 1)
				f.gets(batch.HeaderLen, millis*time.Millisecond)
			}
			f.ask(1, 0, 2)
			f.logs[1].grow()
			f.gets(batch.HeaderLen, 0)

			f.ask(1, 1, 2)
			f.gets(0, time.Second)
			f.ask(1, 0, 1)
			f.gets(batch.HeaderLen, 0)
		},
		"another leftover comes at once": func(f *tailing) {
			for _, at := range []struct{ partition, base int32 }{{0, 0}, {0, 5}, {1, 5}} {
				f.logs[at.partition].leftover = ofFive(int64(at.base), 0)
				for _, millis := range []time.Duration{0, 1, 2} {
					f.ask(1, at.partition, at.partition+1)
					f.gets(batch.HeaderLen, millis*time.Millisecond)
				}
			}
		},
		"a pause shortens the wait for a leftover": func(f *tailing) {
			f.logs[0].leftover = ofFive(0, 0)
			for _, waits := range [][]time.Duration{{0, 1, 2, 4}, {1, 2}} {
				for _, millis := range waits {
					f.ask(1, 0, 1)
					f.gets(batch.HeaderLen, millis*time.Millisecond)
				}
				testwait.Sleep(time.Second)
			}
		},
		"a record between the look and the wait": func(f *tailing) {
			for range 2 { // with a new watch, and with one that was kept
				f.logs[0].sly = true
				f.ask(1, 0, 1)
				f.gets(1, 0)
			}
		},
		"a record between two fetches": func(f *tailing) {
			for range 2 {
				f.ask(1, 0, 1)
				f.gets(0, time.Second)
				f.logs[0].grow()
			}
		},
		"other partitions than before": func(f *tailing) {
			for i := range int32(3) {
				f.ask(1, i, i+1)
				f.logs[i].grow()
				f.gets(1, 0)
				require.Equal(f.t, 1, f.watches())
			}
		},
		"too many partitions to keep": func(f *tailing) {
			f.ask(1, 0, keptPartsMax+1)
			f.logs[keptPartsMax].grow()
			f.gets(0, 0)
			require.Zero(f.t, f.watches())
		},
		"a fetch behind a fetch": func(f *tailing) {
			f.ask(1, 0, 1)
			f.ask(1, 0, 1)
			f.gets(0, 0)
			f.gets(0, time.Second)
		},
		"too few bytes": func(f *tailing) {
			f.ask(2, 0, 1)
			f.logs[0].grow()
			f.gets(1, time.Second)
			f.ask(2, 0, 1)
			f.logs[0].grow()
			synctest.Wait()
			f.logs[0].grow()
			f.gets(2, rereadPause)
		},
		"the client asks on before it reads": func(f *tailing) {
			const long = 1 << 20 // more than the connection holds
			f.ask(1, 0, 1)
			f.logs[0].end = long - 1
			f.logs[0].grow()
			synctest.Wait()
			f.ask(1, 0, 1)
			f.ask(1, 0, 2)
			require.Equal(f.t, 2, f.watches(), "the last request was handled")
			f.gets(long, 0)
			f.gets(0, 0)
		},
		"the client leaves": func(f *tailing) {
			f.ask(1, 0, 3)
			require.Equal(f.t, 3, f.watches())
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, dial, _ := startServer(t, nil)
				f := &tailing{t: t}
				s.backend.Logs = f
				f.c = dial()
				story(f)
				require.NoError(t, f.c.Close())
				require.Zero(t, f.watches())
			})
		})
	}
}

// deletedLog is a partition that refers its followers to a later start, with the producers below that.
type deletedLog struct {
	fakePartition
	producers []byte
}

func (p *deletedLog) Read(dst []byte, _ *backend.Read) ([]byte, backend.ReadResult) {
	return dst, backend.ReadResult{DivergingEpoch: 3, DivergingEnd: 9, LogStart: 9, Producers: p.producers}
}

// Producers travel beside Kafka's own tagged fields. A partition whose producers no longer fit is put off as a whole,
// or its follower would start without them.
func TestFetchResponseBoundsProducers(t *testing.T) {
	log := &deletedLog{producers: make([]byte, producerBytesMax/2)}
	w := fetchWriter{version: apimsg.FetchReplicaStateVersion}
	w.setCount(w.header(0), 1)
	w.setCount(w.topic(topicRef{}), 3)
	for range 3 {
		w.partition(&fetchPart{p: log}, 0, true)
	}
	w.emptyTags()
	w.trailer()
	resp := kmsg.NewPtrFetchResponse()
	resp.SetVersion(w.version)
	require.NoError(t, wire.Decode(resp, w.b))
	parts := resp.Topics[0].Partitions
	for _, p := range parts[:2] {
		require.EqualValues(t, 9, p.DivergingEpoch.EndOffset)
		require.Equal(t, log.producers, wire.Tagged(&p.UnknownTags, wire.ProducersTag))
	}
	require.EqualValues(t, kerr.ThrottlingQuotaExceeded, parts[2].ErrorCode)
	require.Zero(t, parts[2].UnknownTags.Len())
}

// letteredLog is a partition with a batch for each letter, and an empty one for each dash. A blank is a gap. It reads
// up to four batches at a time, with the records of each as a region.
type letteredLog struct {
	fakePartition
	letters string
}

func (p *letteredLog) Read(dst []byte, r *backend.Read) ([]byte, backend.ReadResult) {
	res := backend.ReadResult{DivergingEpoch: -1}
	for offset, n := r.Offset, 0; offset < int64(len(p.letters)) && n < 4; offset++ {
		switch letter := p.letters[offset]; letter {
		case ' ':
			continue
		case '-':
			dst = batch.AppendReduced(dst, batch.Header{BaseOffset: offset}, nil, batch.None, 0, 0)
		default:
			res.Regions = append(res.Regions, backend.FileRegion{At: len(dst) + batch.HeaderLen, Len: 1})
			dst = batch.AppendReduced(dst, batch.Header{BaseOffset: offset}, []byte{letter}, batch.None, 1, 0)
		}
		n++
	}
	return dst, res
}

func TestConsumersGetOnlyTheLastEmptyBatch(t *testing.T) {
	for stored, served := range map[string]string{
		"": "", "-": "-", "------": "     -", "--ab": "  ab", "a--b": "a  b", "-a--": " a -", "---------a-b": "         a b",
	} {
		for follower, letters := range map[int32]string{-1: served, 2: stored} {
			w := fetchWriter{version: 11}
			n, _ := w.partition(&fetchPart{p: &letteredLog{letters: stored}, read: backend.Read{Follower: follower}}, 1<<20, true)
			want, res := (&letteredLog{letters: letters}).Read(slices.Clone(w.b[:len(w.b)-n]), &backend.Read{})
			require.Equal(t, want, w.b, stored)
			require.Equal(t, res.Regions, w.res.Regions, stored)
		}
	}
}

func TestKafkaGoGetsNoLoneEmptyBatch(t *testing.T) {
	require.False(t, mayBeKafkaGo(10, epochNewSession))
	require.False(t, mayBeKafkaGo(11, epochNoSession))
	for stored, served := range map[string]string{"-": "", "------": "", "--ab": "  ab", "-a--": " a -"} {
		w := fetchWriter{version: 10, needsRecord: mayBeKafkaGo(10, epochNoSession)}
		n, _ := w.partition(&fetchPart{p: &letteredLog{letters: stored}, read: backend.Read{Follower: -1}}, 1<<20, true)
		want, _ := (&letteredLog{letters: served}).Read(slices.Clone(w.b[:len(w.b)-n]), &backend.Read{})
		require.Equal(t, want, w.b, stored)
	}
}

// thinnedLog is a partition whose reads return one batch each.
type thinnedLog struct {
	fakePartition
	batches [][]byte
	aborted map[int][]batch.AbortedTxn // what the read of a batch lists, by its index
}

func (p *thinnedLog) Read(dst []byte, r *backend.Read) ([]byte, backend.ReadResult) {
	res := backend.ReadResult{DivergingEpoch: -1}
	i := slices.IndexFunc(p.batches, func(b []byte) bool { return batch.End(b) > r.Offset })
	if i < 0 {
		return dst, res
	}
	if r.Committed {
		res.Aborted = p.aborted[i]
	} else {
		res.Regions = []backend.FileRegion{{At: len(dst) + batch.HeaderLen, Len: 1}}
	}
	return append(dst, p.batches[i]...), res
}

// ofFive returns a batch of five offsets that has some records left.
func ofFive(base int64, left int32) []byte {
	return batch.AppendReduced(nil, batch.Header{BaseOffset: base, LastOffsetDelta: 4}, make([]byte, left), batch.None, left, 0)
}

func TestConsumerThatRepeatsGetsTheBatchBehindALeftover(t *testing.T) {
	log := &thinnedLog{batches: [][]byte{ofFive(0, 2), ofFive(5, 5)}}
	for _, test := range []struct {
		offset            int64
		repeats           bool
		batches, leftover int
	}{{1, false, 1, 0}, {1, true, 1, 0}, {2, false, 1, len(log.batches[0])}, {2, true, 2, 0}} {
		w := fetchWriter{version: 10, repeats: test.repeats}
		n, _ := w.partition(&fetchPart{p: log, read: backend.Read{Follower: -1, Offset: test.offset}}, 1<<20, true)
		require.Equal(t, slices.Concat(log.batches[:test.batches]...), w.b[len(w.b)-n:], test)
		require.Len(t, w.res.Regions, test.batches, test)
		require.Equal(t, test.leftover, w.leftoverBytes, test)
	}
}

// Compaction may remove the transaction's marker between the two reads.
func TestLeftoverOfAnAbortedTransactionStaysAborted(t *testing.T) {
	own, other := batch.AbortedTxn{Producer: 7}, batch.AbortedTxn{Producer: 8, First: 5}
	for _, test := range []struct {
		second, want []batch.AbortedTxn
		batches      int
	}{
		{[]batch.AbortedTxn{own, other}, []batch.AbortedTxn{own, other}, 2},
		{[]batch.AbortedTxn{other}, []batch.AbortedTxn{own}, 1},
	} {
		log := &thinnedLog{batches: [][]byte{ofFive(0, 2), ofFive(5, 5)}, aborted: map[int][]batch.AbortedTxn{0: {own}, 1: test.second}}
		w := fetchWriter{version: 10, repeats: true}
		n, _ := w.partition(&fetchPart{p: log, read: backend.Read{Follower: -1, Offset: 2, Committed: true}}, 1<<20, true)
		require.Equal(t, test.want, w.res.Aborted)
		require.Equal(t, slices.Concat(log.batches[:test.batches]...), w.b[len(w.b)-n:])
	}
}
