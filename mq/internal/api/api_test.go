package api

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net"
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/codec"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/topicname"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

func TestMain(m *testing.M) {
	poisonBuffers = true
	os.Exit(m.Run())
}

// fakeBackend has one partition, t-0, that holds fixed bytes.
type fakeBackend struct {
	backend.Metadata
	img   *metadata.Image
	data  []byte
	alone atomic.Int32 // calls of AppendAlone
}

func (f *fakeBackend) Image() *metadata.Image { return f.img }

func (f *fakeBackend) Find(topic string, partition int32) (backend.Partition, kerr.Code) {
	if topic != "t" || partition != 0 {
		return nil, kerr.UnknownTopicOrPartition
	}
	return &fakePartition{f: f}, kerr.None
}

func (f *fakeBackend) FindByID(zklayout.ID, int32) (backend.Partition, kerr.Code) {
	return &fakePartition{f: f}, kerr.None
}

func (f *fakeBackend) Replica(zklayout.ID, int32) backend.Partition { return &fakePartition{f: f} }

func (f *fakeBackend) AwaitSettings(context.Context, string) {}

func (f *fakeBackend) Unconfirmed(context.Context, []backend.Partition) map[backend.Partition]bool {
	return nil
}

type fakePartition struct {
	backend.Partition
	f *fakeBackend
}

func (p *fakePartition) Cold(int) bool { return false }

func (p *fakePartition) WhyFull(int16) string { return "" }

func (p *fakePartition) AppendAlone(records []byte, budget *codec.Budget, acks int16, done func(backend.AppendResult)) {
	p.f.alone.Add(1)
	p.Append(records, budget, acks, done)
}

func (p *fakePartition) Append(_ []byte, budget *codec.Budget, acks int16, done func(backend.AppendResult)) {
	if acks == -1 { // as if followers took their time
		time.AfterFunc(10*time.Millisecond, func() { done(backend.AppendResult{BaseOffset: 7, LogAppendTime: -1}) })
		return
	}
	done(backend.AppendResult{BaseOffset: 7, LogAppendTime: -1})
}

func (p *fakePartition) Read(dst []byte, r *backend.Read) ([]byte, backend.ReadResult) {
	res := backend.ReadResult{HighWatermark: 5, LastStable: 5, LogStart: 1, DivergingEpoch: -1}
	if r.LastEpoch == 99 {
		res.DivergingEpoch, res.DivergingEnd = 3, 4
		return dst, res
	}
	if !r.Whole && len(p.f.data) > r.MaxBytes {
		return dst, res
	}
	return append(dst, p.f.data...), res
}

func (p *fakePartition) LogEnd() backend.ListedOffset {
	return p.ListOffset(-1, backend.OffsetLatest, true, false)
}

func (p *fakePartition) ListOffset(int32, int64, bool, bool) backend.ListedOffset {
	return backend.ListedOffset{Code: kerr.OffsetNotAvailable, Offset: -1}
}

func (p *fakePartition) Watch(backend.Watcher, bool) {}
func (p *fakePartition) Unwatch(backend.Watcher)     {}
func (p *fakePartition) Scanned(int)                 {}
func (p *fakePartition) Fetched(int, kerr.Code)      {}

// fakeMembers records its input, and returns it from Sync. Leave counts its callers, and waits for open.
type fakeMembers struct {
	backend.Members
	metadata []byte
	leaving  atomic.Int32
	open     chan struct{}
}

func (f *fakeMembers) Leave(_ string, leavers []classicgroup.Leaver) (kerr.Code, []kerr.Code) {
	f.leaving.Add(1)
	<-f.open
	return kerr.None, make([]kerr.Code, len(leavers))
}

func (f *fakeMembers) Join(name string, j classicgroup.Join, done func(classicgroup.JoinReply)) {
	if name == "never" {
		return
	}
	f.metadata = j.Protocols[0].Metadata
	done(classicgroup.JoinReply{MemberID: j.MemberID})
}

func (f *fakeMembers) Sync(_ string, s classicgroup.Sync, done func(classicgroup.SyncReply)) {
	if len(s.Assignments) > 0 {
		f.metadata = append(s.Assignments[0].Data, f.metadata...)
	}
	done(classicgroup.SyncReply{Assignment: f.metadata})
}

// A member's metadata must outlive its request, whose frame the next request overwrites.
func TestMemberBytesAreKept(t *testing.T) {
	t.Parallel()
	dial, _ := startFake(t, nil)
	c := dial()
	join := kmsg.NewPtrJoinGroupRequest()
	join.Group, join.MemberID = "g", "m"
	join.Protocols = []kmsg.JoinGroupRequestProtocol{{Metadata: bytes.Repeat([]byte{1}, 100)}}
	exchange(t, c, join)
	lead := kmsg.NewPtrSyncGroupRequest()
	lead.Group = "g"
	lead.GroupAssignment = []kmsg.SyncGroupRequestGroupAssignment{{MemberAssignment: bytes.Repeat([]byte{2}, 100)}}
	exchange(t, c, lead)
	follow := kmsg.NewPtrSyncGroupRequest()
	follow.Group = string(bytes.Repeat([]byte("g"), 300))
	resp := exchange(t, c, follow).(*kmsg.SyncGroupResponse)
	require.Equal(t, append(bytes.Repeat([]byte{2}, 100), bytes.Repeat([]byte{1}, 100)...), resp.MemberAssignment)
}

// startFake serves a fake backend, and returns how to connect to it and what it logs.
func startFake(t *testing.T, data []byte) (dial func() net.Conn, logged *bytes.Buffer) {
	t.Helper()
	_, dial, logged = startServer(t, data)
	return dial, logged
}

// startServer is startFake that also returns the server.
func startServer(t *testing.T, data []byte) (s *Server, dial func() net.Conn, logged *bytes.Buffer) {
	t.Helper()
	img, _ := metadata.NewBuilder().Image()
	f := &fakeBackend{img: img, data: data}
	logged = &bytes.Buffer{}
	s = New(Config{
		RequestBytesMax: 1 << 20, FetchBytesMax: 1 << 20, ConnectionsMax: func() (int, int) { return 10, 10 }, InFlightMax: 10, QueuedBytesMax: 2 << 20,
		IdleMax: time.Minute, StallMax: time.Minute, Logger: slog.New(slog.NewTextHandler(logged, nil)),
	}, backend.Backend{Metadata: f, Logs: f, Members: &fakeMembers{open: make(chan struct{})}})
	nw := memnet.New()
	l, err := nw.Listen(t.Context(), "tcp", "b:9092")
	require.NoError(t, err)
	s.Serve(l, Listener{Name: "PLAINTEXT"})
	t.Cleanup(s.Close)
	return s, func() net.Conn {
		c, err := nw.DialContext(context.Background(), "tcp", "b:9092")
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.Close() })
		require.NoError(t, c.SetDeadline(time.Now().Add(10*time.Second)))
		return c
	}, logged
}

// exchange sends a request and reads its response.
func exchange(t *testing.T, c net.Conn, req kmsg.Request) kmsg.Response {
	t.Helper()
	_, err := c.Write(kmsg.NewRequestFormatter().AppendRequest(nil, req, 42))
	require.NoError(t, err)
	return receive(t, c, req)
}

// receive reads the response of a request.
func receive(t *testing.T, c net.Conn, req kmsg.Request) kmsg.Response {
	t.Helper()
	body := frame(t, c)
	require.Equal(t, uint32(42), binary.BigEndian.Uint32(body))
	body = body[4:]
	resp := req.ResponseKind()
	resp.SetVersion(req.GetVersion())
	if resp.IsFlexible() && resp.Key() != kmsg.ApiVersions.Int16() {
		require.Zero(t, body[0])
		body = body[1:]
	}
	require.NoError(t, resp.ReadFrom(body))
	return resp
}

func frame(t *testing.T, c net.Conn) []byte {
	t.Helper()
	var size [4]byte
	_, err := io.ReadFull(c, size[:])
	require.NoError(t, err)
	body := make([]byte, binary.BigEndian.Uint32(size[:]))
	_, err = io.ReadFull(c, body)
	require.NoError(t, err)
	return body
}

// KIP-511: an unknown version of ApiVersions gets a version 0 response with the list of APIs.
func TestApiVersions(t *testing.T) {
	t.Parallel()
	dial, _ := startFake(t, nil)
	c := dial()
	for _, v := range []int16{0, 1, 2, 3} {
		req := kmsg.NewPtrApiVersionsRequest()
		req.SetVersion(v)
		resp := exchange(t, c, req).(*kmsg.ApiVersionsResponse)
		require.Zero(t, resp.ErrorCode)
		require.NotEmpty(t, resp.ApiKeys)
		for _, k := range resp.ApiKeys {
			require.NotEqual(t, kmsg.ControlledShutdown.Int16(), k.ApiKey, "hidden")
			if k.ApiKey == kmsg.Fetch.Int16() {
				require.Equal(t, int16(18), k.MaxVersion)
			}
			if k.ApiKey == kmsg.Produce.Int16() {
				require.Zero(t, k.MinVersion, "librdkafka would not compress")
			}
		}
	}
	b := []byte{0, 0, 0, 14, 0, 18, 0, 77, 0, 0, 0, 42, 0, 0, 9, 9, 9, 9}
	_, err := c.Write(b)
	require.NoError(t, err)
	v0 := kmsg.NewPtrApiVersionsRequest()
	v0.SetVersion(0)
	resp := receive(t, c, v0).(*kmsg.ApiVersionsResponse)
	require.Equal(t, int16(kerr.UnsupportedVersion), resp.ErrorCode)
	require.NotEmpty(t, resp.ApiKeys)
}

// A producer of message formats 0 and 1 gets an error, and nothing is appended.
func TestProduceOfOldFormats(t *testing.T) {
	t.Parallel()
	dial, _ := startFake(t, nil)
	for v := range int16(3) {
		req := produceTo(1)
		req.SetVersion(v)
		p := exchange(t, dial(), req).(*kmsg.ProduceResponse).Topics[0].Partitions[0]
		require.Equal(t, int16(kerr.UnsupportedVersion), p.ErrorCode)
		require.Equal(t, int64(-1), p.BaseOffset)
	}
}

// kmsg can decode the responses that fetchWriter encodes.
func TestFetchVersions(t *testing.T) {
	t.Parallel()
	data := bytes.Repeat([]byte("0123456789abcdef"), 20_000)
	dial, _ := startFake(t, data)
	c := dial()
	for v := int16(4); v <= 15; v++ {
		req := kmsg.NewPtrFetchRequest()
		req.SetVersion(v)
		req.ReplicaID, req.MaxBytes, req.MinBytes, req.MaxWaitMillis = -1, math.MaxInt32, 1, 100
		rt := kmsg.NewFetchRequestTopic()
		rt.Topic, rt.TopicID = "t", [16]byte{1, 2}
		for _, last := range []int32{-1, 99} {
			rp := kmsg.NewFetchRequestTopicPartition()
			rp.LastFetchedEpoch, rp.PartitionMaxBytes = last, math.MaxInt32
			rt.Partitions = append(rt.Partitions, rp)
		}
		req.Topics = append(req.Topics, rt)
		resp := exchange(t, c, req).(*kmsg.FetchResponse)
		require.Len(t, resp.Topics, 1)
		require.Equal(t, v < 13, resp.Topics[0].Topic == "t")
		p := resp.Topics[0].Partitions
		require.Len(t, p, 2)
		require.Equal(t, int64(5), p[0].HighWatermark)
		require.Equal(t, v >= 5, p[0].LogStartOffset == 1)
		require.Equal(t, data, p[0].RecordBatches, "version %d", v)
		require.Equal(t, int32(-1), p[0].DivergingEpoch.Epoch)
		if v >= 12 {
			require.Equal(t, int32(3), p[1].DivergingEpoch.Epoch)
			require.Equal(t, int64(4), p[1].DivergingEpoch.EndOffset)
		}
	}
}

// produceTo is a Produce request for t-0.
func produceTo(acks int16) *kmsg.ProduceRequest {
	req := kmsg.NewPtrProduceRequest()
	req.SetVersion(9)
	req.Acks, req.TimeoutMillis = acks, 5000
	rt := kmsg.NewProduceRequestTopic()
	rt.Topic = "t"
	rt.Partitions = append(rt.Partitions, kmsg.NewProduceRequestTopicPartition())
	rt.Partitions[0].Records = sizedBatch(61)
	req.Topics = append(req.Topics, rt)
	return req
}

// sizedBatch returns n bytes that pass for a batch as long as nobody reads its records.
func sizedBatch(n int) []byte {
	b := make([]byte, n)
	binary.BigEndian.PutUint32(b[8:], uint32(n-12))
	return b
}

// A new leader that does not know its offsets yet returns a code that the client's version knows (KIP-207).
func TestOffsetNotAvailable(t *testing.T) {
	t.Parallel()
	dial, _ := startFake(t, nil)
	c := dial()
	for v := int16(1); v <= 6; v++ {
		req := kmsg.NewPtrListOffsetsRequest()
		req.SetVersion(v)
		req.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: "t", Partitions: make([]kmsg.ListOffsetsRequestTopicPartition, 1)}}
		want := kerr.OffsetNotAvailable
		if v < 5 {
			want = kerr.LeaderNotAvailable
		}
		require.Equal(t, int16(want), exchange(t, c, req).(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0].ErrorCode, "version %d", v)
	}
}

// Pipelined requests get their responses in order, although produces complete later. acks=0 gets no response.
func TestPipelining(t *testing.T) {
	t.Parallel()
	dial, _ := startFake(t, nil)
	c := dial()
	meta9 := kmsg.NewPtrMetadataRequest()
	meta9.SetVersion(9)
	var out []byte
	var sent []kmsg.Request
	for range 20 {
		for _, req := range []kmsg.Request{produceTo(-1), meta9, produceTo(0), produceTo(1)} {
			out = append(out, kmsg.NewRequestFormatter().AppendRequest(nil, req, 42)...)
			if p, ok := req.(*kmsg.ProduceRequest); !ok || p.Acks != 0 {
				sent = append(sent, req)
			}
		}
	}
	go func() { _, _ = c.Write(out) }()
	for _, req := range sent {
		if p, ok := receive(t, c, req).(*kmsg.ProduceResponse); ok {
			require.Equal(t, int64(7), p.Topics[0].Partitions[0].BaseOffset)
			require.Equal(t, "t", p.Topics[0].Topic)
		}
	}
}

// A client that announces large requests and does not send them delays only the large requests of others.
func TestSilentFrames(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		_, dial, _ := startServer(t, nil)
		for range 2 { // all that may be queued
			_, err := dial().Write([]byte{0, 0x10, 0, 0, 0, 0, 0, 9})
			require.NoError(t, err)
		}
		synctest.Wait()
		require.Zero(t, exchange(t, dial(), produceTo(1)).(*kmsg.ProduceResponse).Topics[0].Partitions[0].ErrorCode)
	})
}

// A connection that waits for its own responses holds nothing that others need.
func TestWaitingForBudget(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		_, dial, _ := startServer(t, nil)
		join := kmsg.NewPtrJoinGroupRequest()
		join.Group, join.MemberID = "never", "m"
		large := produceTo(1)
		large.Topics[0].Partitions[0].Records = sizedBatch(1<<20 - 100)
		for range 2 {
			c := dial()
			for range 10 { // as many as may be in flight
				_, err := c.Write(kmsg.NewRequestFormatter().AppendRequest(nil, join, 42))
				require.NoError(t, err)
			}
			go func() { _, _ = c.Write(kmsg.NewRequestFormatter().AppendRequest(nil, large, 42)) }()
		}
		synctest.Wait()
		require.Zero(t, exchange(t, dial(), large).(*kmsg.ProduceResponse).Topics[0].Partitions[0].ErrorCode)
	})
}

// Requests are budgeted by their decoded size.
func TestDenseRequests(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, dial, _ := startServer(t, nil)
		members := s.backend.Members.(*fakeMembers)
		leave := kmsg.NewPtrLeaveGroupRequest()
		leave.SetVersion(3)
		leave.Group = "g"
		for range 20_000 { // of 12 bytes each
			leave.Members = append(leave.Members, kmsg.LeaveGroupRequestMember{MemberID: "a member"})
		}
		for range 3 {
			_, err := dial().Write(kmsg.NewRequestFormatter().AppendRequest(nil, leave, 42))
			require.NoError(t, err)
		}
		synctest.Wait()
		require.Equal(t, int32(1), members.leaving.Load())
		close(members.open)
		synctest.Wait()
		require.Equal(t, int32(3), members.leaving.Load())
	})
}

// fakeGroups counts the groups that are being deleted, which takes until open is closed.
type fakeGroups struct {
	backend.Groups
	deleting atomic.Int32
	open     chan struct{}
}

func (f *fakeGroups) DeleteGroup(context.Context, string) kerr.Code {
	f.deleting.Add(1)
	<-f.open
	return kerr.None
}

// Requests whose handlers continue in the background are budgeted too.
func TestDenseRequestsInTheBackground(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, dial, _ := startServer(t, nil)
		groups := &fakeGroups{open: make(chan struct{})}
		s.backend.Groups = groups
		req := kmsg.NewPtrDeleteGroupsRequest()
		req.Groups = slices.Repeat([]string{"a group"}, 80_000)
		for range 3 {
			_, err := dial().Write(kmsg.NewRequestFormatter().AppendRequest(nil, req, 42))
			require.NoError(t, err)
		}
		synctest.Wait()
		require.Equal(t, int32(1), groups.deleting.Load())
		close(groups.open)
		synctest.Wait()
		require.Equal(t, int32(3*len(req.Groups)), groups.deleting.Load())
	})
}

// Large fetches that wait for data are budgeted too. One that does not fit responds at once.
func TestLargeFetchesThatWait(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		_, dial, _ := startServer(t, nil)
		fetch := kmsg.NewPtrFetchRequest()
		fetch.SetVersion(12)
		fetch.ReplicaID, fetch.MaxBytes, fetch.MinBytes, fetch.MaxWaitMillis = -1, math.MaxInt32, 1, 5000
		rt := kmsg.NewFetchRequestTopic()
		rt.Topic, rt.Partitions = "t", slices.Repeat([]kmsg.FetchRequestTopicPartition{kmsg.NewFetchRequestTopicPartition()}, 20_000)
		fetch.Topics = append(fetch.Topics, rt)
		waited := func() time.Duration {
			began := time.Now()
			exchange(t, dial(), fetch)
			return time.Since(began)
		}
		require.Equal(t, 5*time.Second, waited())
		first := dial()
		_, err := first.Write(kmsg.NewRequestFormatter().AppendRequest(nil, fetch, 42))
		require.NoError(t, err)
		synctest.Wait()
		require.Zero(t, waited())
		receive(t, first, fetch)
		require.Equal(t, 5*time.Second, waited())
	})
}

// Drain returns when the received requests have their responses, although a later request never arrives in full.
func TestDrainWaitsForAnswers(t *testing.T) {
	t.Parallel()
	for name, rest := range map[string][]byte{"idle": nil, "within a request": {0, 0, 1, 0, 0, 0}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s, dial, _ := startServer(t, nil)
				c := dial()
				req := produceTo(-1)
				_, err := c.Write(append(kmsg.NewRequestFormatter().AppendRequest(nil, req, 42), rest...))
				require.NoError(t, err)
				synctest.Wait()
				responded := make(chan kmsg.Response, 1)
				go func() { responded <- receive(t, c, req) }()
				require.NoError(t, s.Drain(t.Context()))
				synctest.Wait()
				select {
				case resp := <-responded:
					require.Equal(t, int64(7), resp.(*kmsg.ProduceResponse).Topics[0].Partitions[0].BaseOffset)
				default:
					require.Fail(t, "drained before the answer")
				}
			})
		})
	}
}

// A client that does not read its responses cannot keep a drained server from closing.
func TestCloseAfterDrain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, dial, _ := startServer(t, make([]byte, 1<<20))
		c := dial()
		fetch := kmsg.NewPtrFetchRequest()
		fetch.SetVersion(12)
		fetch.ReplicaID, fetch.MaxBytes, fetch.MinBytes = -1, math.MaxInt32, 1
		rt := kmsg.NewFetchRequestTopic()
		rt.Topic, rt.Partitions = "t", []kmsg.FetchRequestTopicPartition{kmsg.NewFetchRequestTopicPartition()}
		fetch.Topics = append(fetch.Topics, rt)
		for _, req := range []kmsg.Request{produceTo(-1), fetch, fetch, fetch} { // the fetches wait behind the produce
			_, err := c.Write(kmsg.NewRequestFormatter().AppendRequest(nil, req, 42))
			require.NoError(t, err)
		}
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, s.Drain(ctx), context.DeadlineExceeded)
		s.Close()
	})
}

func TestCheckTopicName(t *testing.T) {
	t.Parallel()
	for _, ok := range []string{"a", "A.b_c-9", "..."} {
		require.Empty(t, topicname.Check(ok))
	}
	for _, bad := range []string{"", ".", "..", "a/b", "a b", "ü", string(bytes.Repeat([]byte("x"), 250))} {
		require.NotEmpty(t, topicname.Check(bad), "%q", bad)
	}
}

// No input makes the decoder of any API panic.
func FuzzRequest(f *testing.F) {
	for key, a := range apis.Get() {
		for v := a.min; v <= a.max; v++ {
			req := requestFor(key)
			req.SetVersion(v)
			f.Add(kmsg.NewRequestFormatter().AppendRequest(nil, req, 1)[4:])
		}
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if len(b) < 8 {
			return
		}
		a := apis.Get()[kmsg.Key(binary.BigEndian.Uint16(b))]
		if a == nil {
			return
		}
		cl := &call{api: a}
		body, err := cl.parseHeader(b, new(wire.FastDecoder))
		if err != nil || !a.serves(cl.version) {
			return
		}
		if err := cl.decode(body); err == nil {
			_ = fmt.Sprint(cl.key)
		}
	})
}

// Clients that do not read their fetch responses share a budget. Others get smaller responses until those are gone.
func TestUntakenAnswers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		_, dial, _ := startServer(t, make([]byte, 300<<10))
		fetch := kmsg.NewPtrFetchRequest()
		fetch.SetVersion(12)
		fetch.ReplicaID, fetch.MaxBytes, fetch.MinBytes = -1, math.MaxInt32, 1
		rp := kmsg.NewFetchRequestTopicPartition()
		rp.PartitionMaxBytes = 1 << 20
		rt := kmsg.NewFetchRequestTopic()
		rt.Topic, rt.Partitions = "t", []kmsg.FetchRequestTopicPartition{rp, rp, rp}
		fetch.Topics = append(fetch.Topics, rt)
		got := func() (n int) {
			for _, p := range exchange(t, dial(), fetch).(*kmsg.FetchResponse).Topics[0].Partitions {
				n += len(p.RecordBatches)
			}
			return n
		}
		require.Equal(t, 900<<10, got())
		var slow []net.Conn
		for range 5 {
			c := dial()
			_, err := c.Write(kmsg.NewRequestFormatter().AppendRequest(nil, fetch, 42))
			require.NoError(t, err)
			slow = append(slow, c)
			synctest.Wait() // one at a time, since concurrent reads would split the budget
		}
		require.Equal(t, 300<<10, got())
		for _, c := range slow {
			require.NoError(t, c.Close())
		}
		synctest.Wait()
		require.Equal(t, 900<<10, got())
	})
}
