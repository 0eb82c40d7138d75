package api

import (
	"encoding/binary"
	"io"
	"log/slog"
	"math"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// countedLogs has partitions that count how often they are read.
type countedLogs struct {
	backend.Logs
	parts []*countedPartition
}

func (l *countedLogs) Replica(_ zklayout.ID, i int32) backend.Partition {
	if int(i) >= len(l.parts) {
		return nil
	}
	return l.parts[i]
}

type countedPartition struct {
	backend.Partition
	mu      sync.Mutex
	res     backend.ReadResult
	records []byte
	reads   int
	w       backend.Watcher
}

func (p *countedPartition) Read(dst []byte, r *backend.Read) ([]byte, backend.ReadResult) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.reads++
	if r.Offset > 0 {
		return dst, p.res
	}
	return append(dst, p.records...), p.res
}

func (p *countedPartition) Watch(w backend.Watcher, _ bool) { p.w = w }
func (p *countedPartition) Unwatch(backend.Watcher)         { p.w = nil }
func (p *countedPartition) Fetched(int, kerr.Code)          {}

// set changes what there is to read.
func (p *countedPartition) set(records []byte, hw int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.records, p.res.HighWatermark = records, hw
}

// follower sends session fetches over a connection.
type follower struct {
	t              *testing.T
	nc             net.Conn
	session, epoch int32
}

// ask fetches partitions at an offset, and returns the response by partition.
func (f *follower) ask(wait time.Duration, offset int64, partitions ...int32) (map[int32]kmsg.FetchResponseTopicPartition, kerr.Code) {
	f.t.Helper()
	req := kmsg.NewPtrFetchRequest()
	req.SetVersion(15)
	req.MaxWaitMillis, req.MinBytes, req.MaxBytes = int32(wait.Milliseconds()), 1, 1<<20
	req.ReplicaState.ID, req.ReplicaState.Epoch, req.SessionID, req.SessionEpoch = 2, 7, f.session, f.epoch
	for _, p := range partitions {
		t := kmsg.NewFetchRequestTopic()
		rp := kmsg.NewFetchRequestTopicPartition()
		rp.Partition, rp.FetchOffset, rp.PartitionMaxBytes = p, offset, 1<<20
		t.Partitions = append(t.Partitions, rp)
		req.Topics = append(req.Topics, t)
	}
	_, err := f.nc.Write(kmsg.NewRequestFormatter().AppendRequest(nil, req, 1))
	require.NoError(f.t, err)
	var head [4]byte
	_, err = io.ReadFull(f.nc, head[:])
	require.NoError(f.t, err)
	body := make([]byte, binary.BigEndian.Uint32(head[:]))
	_, err = io.ReadFull(f.nc, body)
	require.NoError(f.t, err)
	resp := req.ResponseKind().(*kmsg.FetchResponse)
	resp.SetVersion(15)
	require.NoError(f.t, wire.Decode(resp, body[5:]))
	f.epoch++
	if resp.SessionID != 0 {
		f.session = resp.SessionID
	}
	out := map[int32]kmsg.FetchResponseTopicPartition{}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			out[p.Partition] = p
		}
	}
	return out, kerr.Code(resp.ErrorCode)
}

// TestFetchSession checks that unchanged partitions are neither requested, nor read, nor part of a response.
func TestFetchSession(t *testing.T) {
	t.Parallel()
	const n = 1000
	logs := &countedLogs{}
	all := make([]int32, n)
	for i := range all {
		all[i] = int32(i)
		logs.parts = append(logs.parts, &countedPartition{res: backend.ReadResult{DivergingEpoch: -1}})
	}
	s := New(Config{
		RequestBytesMax: 1 << 20, FetchBytesMax: 1 << 20, ConnectionsMax: func() (int, int) { return 9, 9 }, InFlightMax: 9, QueuedBytesMax: 1 << 20,
		IdleMax: time.Minute, StallMax: time.Minute, Logger: slog.New(slog.DiscardHandler),
	}, backend.Backend{Logs: logs})
	defer s.Close()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	s.Serve(l, Listener{Name: ""})
	nc, err := net.Dial("tcp", l.Addr().String())
	require.NoError(t, err)
	defer nc.Close()
	f := &follower{t: t, nc: nc}
	reads := func() (sum int) {
		for _, p := range logs.parts {
			p.mu.Lock()
			sum += p.reads
			p.mu.Unlock()
		}
		return sum
	}

	got, code := f.ask(0, 0, all...)
	require.Zero(t, code)
	require.Len(t, got, n, "the high watermarks are news")
	require.NotZero(t, f.session)
	before := reads()
	got, _ = f.ask(0, 0)
	require.Empty(t, got)
	require.Equal(t, before, reads(), "nothing has changed")

	// One has records, another a new high watermark, which alone wakes nobody.
	logs.parts[5].set([]byte("records"), 3)
	logs.parts[6].set(nil, 4)
	logs.parts[6].w.Note()
	time.AfterFunc(time.Millisecond, logs.parts[5].w.Wake)
	got, _ = f.ask(time.Minute, 0)
	require.Len(t, got, 2)
	require.Equal(t, "records", string(got[5].RecordBatches))
	require.Equal(t, int64(4), got[6].HighWatermark)
	require.LessOrEqual(t, reads()-before, 4, "others were looked at")

	// The fetch has ended, so the partition is not reported until the follower names it again.
	logs.parts[5].w.Wake()
	got, _ = f.ask(0, 0)
	require.Empty(t, got)
	got, _ = f.ask(0, 9, 5)
	require.Empty(t, got)

	got, _ = f.ask(0, 0, n)
	require.Equal(t, int16(kerr.UnknownTopicID), got[n].ErrorCode)

	// The epoch after the greatest is 1.
	f.ask(0, 9, 6)
	reads() // the partition's mutex orders the next line after that request
	setSessionEpochs(s, math.MaxInt32)
	for _, epoch := range []int32{math.MaxInt32, 1} {
		f.epoch = epoch
		_, code = f.ask(0, 0)
		require.Equal(t, kerr.None, code)
	}

	f.epoch++
	_, code = f.ask(0, 0)
	require.Equal(t, kerr.FetchSessionIDNotFound, code)
	f.session, f.epoch = 0, math.MaxInt32
	_, code = f.ask(0, 0)
	require.Equal(t, kerr.FetchSessionIDNotFound, code)
}

// setSessionEpochs sets the epoch that each connection's follower session expects next.
func setSessionEpochs(s *Server, epoch int32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.mu.conns {
		c.followerSession.epoch = epoch
	}
}
