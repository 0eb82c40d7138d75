package zk

import (
	"fmt"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/quorumsync"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// olderServer is a server that knows the requests of ZooKeeper 3.4. What it does with
// another one is unknown's.
type olderServer struct {
	f       *fakeServers
	unknown func(s *fakeConn, q fakeRequest)
	made    []string // in their order, with the operation
	zxid    int64
}

// Two ways to meet a request that one does not know.
var (
	saysUnimplemented = func(s *fakeConn, q fakeRequest) { // ZooKeeper 3.4
		s.send(fakeReply(q.Xid, 0, jute.CodeUnimplemented))
		s.Close()
	}
	hangsUp = func(s *fakeConn, _ fakeRequest) { s.Close() } // ClickHouse Keeper
)

// serve plays the server on connection after connection, until the session is closed.
func (o *olderServer) serve() {
	for {
		for s := o.f.accept(); ; {
			q, ok := s.raw()
			if !ok {
				break
			}
			if q.Op == jute.OpCloseSession {
				s.replyTo(q, o.zxid)
				s.Close()
				return
			}
			o.answer(s, q)
		}
	}
}

func (o *olderServer) answer(s *fakeConn, q fakeRequest) {
	d := jute.NewReader(q.body)
	switch q.Op {
	case jute.OpCreate:
		create := jute.Op{Type: jute.OpCreate}
		create.Decode(&d)
		o.made = append(o.made, create.Path)
		o.zxid++
		s.replyTo(q, o.zxid, &jute.CreateResponse{Path: create.Path})
	case jute.OpExists:
		s.replyTo(q, o.zxid, &jute.Stat{Czxid: o.zxid, Ctime: 1234, Mtime: 5678, Version: 9})
	case jute.OpMulti:
		var multi jute.MultiRequest
		multi.Decode(&d)
		var results jute.MultiResponse
		for _, op := range multi.Ops {
			if op.Type != jute.OpCreate {
				o.unknown(s, q)
				return
			}
			o.made = append(o.made, op.Path)
			results.Results = append(results.Results, jute.OpResult{Type: op.Type, Path: op.Path})
		}
		o.zxid++
		s.replyTo(q, o.zxid, &results)
	case jute.OpPing:
		s.replyTo(q, o.zxid)
	default:
		o.unknown(s, q)
	}
}

// TestOlderServers has every kind of create executed once by servers that lack create2,
// and what has no counterpart there refused.
func TestOlderServers(t *testing.T) {
	for name, unknown := range map[string]func(*fakeConn, fakeRequest){"says so": saysUnimplemented, "hangs up": hangsUp} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, f *fakeServers) {
				f.asked = true
				o := &olderServer{f: f, unknown: unknown}
				served := async(func() error { o.serve(); return nil })
				ctx := t.Context()
				c, err := Connect(ctx, ClientConfig{Network: f, Servers: []string{"old:2181"}, Chroot: "/app", Seed: 1})
				require.NoError(t, err)
				defer c.Abandon()
				path, err := c.Create(ctx, "/a", nil, Persistent)
				require.NoError(t, err)
				require.Equal(t, "/a", path)
				dials := f.dials()
				require.NoError(t, c.EnsurePath(ctx, "/b"))

				var told []string
				note := func(res OpResult) { told = append(told, fmt.Sprint(res.Path, res.Stat.Czxid, res.Err)) }
				c.Go(ctx, CreateOp("/c", nil, Persistent), note)
				c.Go(ctx, CreateOp("/d", nil, Persistent), note)
				res, err := c.Do(ctx, CreateOp("/e", []byte("five!"), Ephemeral))
				require.NoError(t, err)
				require.Equal(t, Stat{Czxid: 5, Mzxid: 5, Pzxid: 5, Ctime: 1234, Mtime: 1234, DataLength: 5, EphemeralOwner: fakeSession}, res.Stat)
				synctest.Wait()
				require.Equal(t, []string{"/c3 <nil>", "/d4 <nil>"}, told)
				results, err := c.Multi(ctx, CreateOp("/f", nil, Persistent), CreateOp("/g", nil, Persistent))
				require.NoError(t, err)
				require.Equal(t, "/g", results[1].Path)

				for _, mode := range []CreateMode{Container, PersistentTTL(1)} {
					_, err = c.Create(ctx, "/later", nil, mode)
					require.ErrorIs(t, err, ErrUnimplemented)
					require.NotErrorIs(t, err, ErrConnectionLoss, "it was not sent")
					_, err = c.Multi(ctx, CreateOp("/h", nil, Persistent), CreateOp("/later", nil, mode))
					require.ErrorIs(t, err, ErrUnimplemented)
				}
				require.Equal(t, dials, f.dials(), "the client keeps to what the server knows")
				require.ErrorIs(t, c.AddWatch(ctx, "/a", WatchRecursive, func(Event) {}), ErrUnimplemented)
				_, err = c.WhoAmI(ctx)
				require.ErrorIs(t, err, ErrUnimplemented)
				require.NoError(t, c.Close())
				require.NoError(t, served())
				require.Equal(t, []string{"/app/a", "/app/b", "/app/c", "/app/d", "/app/e", "/app/f", "/app/g"}, o.made)
			})
		})
	}
}

// TestQuestionRefused has a server that wants SASL answer the program's request as it
// did the question, and not the question alone.
func TestQuestionRefused(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fakeServers) {
		f.asked = true
		connected := async(func() *Client {
			c, err := Connect(t.Context(), ClientConfig{Network: f, Servers: []string{"one:2181"}})
			if err != nil {
				t.Error(err)
			}
			return c
		})
		s := f.accept()
		s.send(fakeReply(s.expect(jute.OpCheckWatches).Xid, 0, jute.CodeSessionClosedSASL))
		require.NoError(t, s.Close())
		s = f.accept()
		require.Zero(t, s.hello.SessionID, "the server has closed the first session")
		c := connected()
		set := async(func() error { _, err := c.Set(t.Context(), "/a", nil, 0); return err })
		s.send(fakeReply(s.expect(jute.OpSetData).Xid, 0, jute.CodeSessionClosedSASL))
		err := set()
		require.ErrorIs(t, err, ErrSessionRequiresSASL)
		require.NotErrorIs(t, err, ErrConnectionLoss)
		closeWith(c, s)
	})
}

// A client whose first server sent no leases takes them from the next one. Then responses to pings do not keep it sure.
func TestLeasesAfterServerWithout(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fakeServers) {
		c, s := f.connect(ClientConfig{})
		defer c.Abandon()
		f.asked = true
		require.NoError(t, s.Close())
		s = f.accept()
		probe, _ := s.raw()
		require.Equal(t, jute.LeasePath, probe.path())
		s.replyTo(probe, 0, &jute.LeaseTime{})
		synctest.Wait()
		online := c.WhileConnected()
		require.NoError(t, online.Err())
		f.refuse(net.ErrClosed)
		for leased := time.Now(); online.Err() == nil; synctest.Wait() {
			require.Less(t, time.Since(leased), fakeTimeout)
			if ping, ok := s.raw(); ok {
				s.replyTo(ping, 0)
			}
		}
	})
}

func TestQuorumSyncNeedsOurServers(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fakeServers) {
		c, s := f.connect(ClientConfig{})
		defer c.Abandon()
		ctx := quorumsync.Require(t.Context())
		require.ErrorIs(t, c.Sync(ctx, "/"), ErrUnimplemented)

		f.asked = true
		require.NoError(t, s.Close())
		s = f.accept()
		probe, _ := s.raw()
		s.replyTo(probe, 0, &jute.LeaseTime{})
		synctest.Wait()
		go func() { _ = c.Sync(ctx, "/") }()
		require.Equal(t, "/", s.expect(jute.OpSync).path())
	})
}
