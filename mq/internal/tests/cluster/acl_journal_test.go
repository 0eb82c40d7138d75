//go:build integration

package cluster

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/hashtrie"
	"github.com/vivarium-go/vivarium/mq/internal/broker/datadir"
	"github.com/vivarium-go/vivarium/mq/internal/broker/localcluster"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/zk"
)

var longResource = acl.Resource{Type: acl.Topic, Pattern: acl.Literal, Name: "long"}

// longList is a cluster in which longResource has 200 KB of ACLs and a journal. Everybody may read it, and the journal
// says that eve may not.
type longList struct {
	*guarded
	zk *zk.Client
}

func withLongList(t *testing.T, brokers int, fn func(t *testing.T, l *longList)) {
	withGuarded(t, localcluster.Config{Brokers: brokers}, func(t *testing.T, g *guarded) {
		c, err := g.c.Ensemble().Connect(g.ctx)
		require.NoError(t, err)
		defer c.Close()
		l := &longList{g, c}
		l.change(1, acl.Change{Add: []acl.Entry{reading("*", acl.Allow), reading(strings.Repeat("x", 200_000), acl.Allow)}})
		require.False(t, l.journaled(), "one change is no series")
		l.change(1, denying("first"))
		l.change(1, denying("eve"))
		require.True(t, l.journaled())
		fn(t, l)
	})
}

func reading(user string, p acl.Permission) acl.Entry {
	return acl.Entry{Principal: "User:" + user, Host: "*", Operation: acl.Read, Permission: p}
}

func denying(user string) acl.Change { return acl.Change{Add: []acl.Entry{reading(user, acl.Deny)}} }

func forgetting(user string) acl.Change {
	return acl.Change{Remove: &acl.Filter{Principal: new("User:" + user), Operation: kmsg.ACLOperationAny, PermissionType: kmsg.ACLPermissionTypeAny}}
}

func mayRead(img *metadata.Image, user string) bool {
	return img.ACLs.Judge(acl.Client{Principal: "User:" + user}, acl.Read, acl.Topic, longResource.Name) == acl.Allowed
}

func (l *longList) change(broker int32, c acl.Change) {
	_, out := l.c.Broker(broker).Admin().UpdateACLs(l.ctx, longResource, c)
	require.Zero(l.t, out)
}

func (l *longList) journaled() bool {
	_, _, err := l.zk.Get(l.ctx, longResource.JournalPath())
	if err != nil {
		require.ErrorIs(l.t, err, zk.ErrNoNode)
	}
	return err == nil
}

// kafka returns the list as a program without journals sees it.
func (l *longList) kafka() []acl.Entry {
	value, _, err := l.zk.Get(l.ctx, longResource.Path())
	require.NoError(l.t, err)
	entries, err := acl.Decode(value)
	require.NoError(l.t, err)
	return entries
}

// requireFolded checks that Kafka's znode alone has the list, with these denials.
func (l *longList) requireFolded(denied ...string) {
	l.t.Helper()
	require.False(l.t, l.journaled())
	var want []acl.Entry
	for _, user := range denied {
		want = append(want, reading(user, acl.Deny))
	}
	require.ElementsMatch(l.t, want, l.kafka()[2:])
}

// bytesOf returns how many bytes the ensemble receives and sends during f.
func (l *longList) bytesOf(f func()) int64 {
	before := l.c.Ensemble().Server(1).Stats()
	f()
	synctest.Wait()
	after := l.c.Ensemble().Server(1).Stats()
	return after.BytesReceived + after.BytesSent - before.BytesReceived - before.BytesSent
}

func TestSeriesOfACLChangesMovesFewBytes(t *testing.T) {
	withLongList(t, 2, func(t *testing.T, l *longList) {
		const users = 60 // the journal fills once
		moved := l.bytesOf(func() {
			allowing := func(user string) acl.Change { return acl.Change{Add: []acl.Entry{reading(user, acl.Allow)}} }
			for _, change := range []func(string) acl.Change{allowing, forgetting} {
				for i := range users {
					l.change(1, change(fmt.Sprint(i)))
				}
			}
		})
		require.Less(t, moved/(2*users), int64(40_000), "without a journal it is twice the list")
	})
}

// No image lacks a denial that an earlier one had, and none shows the guard, while journals begin and end.
func TestACLJournalsUnderConcurrentChanges(t *testing.T) {
	withLongList(t, 2, func(t *testing.T, l *longList) {
		synctest.Wait()
		ctx, cancel := context.WithCancel(l.ctx)
		var watchers, writers sync.WaitGroup
		defer watchers.Wait()
		defer cancel()
		denied := []string{"first", "eve"}
		outcomes := make(chan backend.Outcome, 100)
		for _, id := range l.c.IDs() {
			b := l.c.Broker(id)
			require.NoError(t, b.View().Await(ctx, func(img *metadata.Image) bool { return mayRead(img, "ann") && !mayRead(img, "eve") }))
			watchers.Go(func() {
				if b.View().Await(ctx, func(img *metadata.Image) bool { return !mayRead(img, "ann") || mayRead(img, "eve") }) == nil {
					t.Errorf("an image of broker %d judges wrongly", id)
				}
			})
			var users []string
			for i := range 12 {
				users = append(users, fmt.Sprintf("%d-%01500d", id, i)) // five fill a journal
			}
			denied = append(denied, users...)
			memoryOf(l.c).Delay(datadir.BrokerName(id), "zk-1", time.Duration(id)*time.Millisecond)
			writers.Go(func() {
				for _, user := range users {
					_, out := b.Admin().UpdateACLs(ctx, longResource, denying(user))
					outcomes <- out
				}
			})
		}
		time.Sleep(50 * time.Millisecond)
		memoryOf(l.c).Reset(datadir.BrokerName(2), "zk-1") // it scans again
		writers.Wait()
		for range len(denied) - 2 {
			require.Zero(t, <-outcomes)
		}
		time.Sleep(12 * time.Second)
		l.requireFolded(denied...)
	})
}

func TestACLJournalIsFolded(t *testing.T) {
	t.Run("after a kill", func(t *testing.T) {
		withLongList(t, 1, func(t *testing.T, l *longList) {
			require.NoError(t, l.c.Kill(1))
			require.Contains(t, l.kafka(), acl.Closed()[0], "a reader that knows no journals must not let eve in")
			require.NoError(t, l.c.Restart(l.ctx, 1))
			img := l.c.Broker(1).View().Image()
			require.True(t, mayRead(img, "ann") && !mayRead(img, "eve"))
			time.Sleep(6 * time.Second)
			l.requireFolded("first", "eve")
		})
	})
	t.Run("with what another program has written", func(t *testing.T) {
		withLongList(t, 1, func(t *testing.T, l *longList) {
			_, err := l.zk.Set(l.ctx, longResource.Path(), acl.Encode(append(l.kafka(), reading("bob", acl.Deny))), zk.AnyVersion)
			require.NoError(t, err)
			l.change(1, forgetting("first"))
			time.Sleep(6 * time.Second)
			l.requireFolded("eve", "bob")
		})
	})
}

// Escaping makes the journal's path three times as long as that of the list, and too long for ZooKeeper.
func TestACLsChangeWhereAJournalIsRefused(t *testing.T) {
	withLongList(t, 1, func(t *testing.T, l *longList) {
		b, r := l.c.Broker(1), acl.Resource{Type: acl.Group, Pattern: acl.Literal, Name: strings.Repeat("ж", 800)}
		for _, c := range []acl.Change{denying(strings.Repeat("x", acl.ShortBytesMax)), denying("eve"), denying("bob"), forgetting("eve")} {
			_, out := b.Admin().UpdateACLs(l.ctx, r, c)
			require.Zero(t, out.Code, "%.100s", out.Text)
			require.True(t, b.View().Image().ACLs.List(r).Shows(c))
		}
	})
}

func TestDamagedACLJournalClosesItsResource(t *testing.T) {
	withLongList(t, 1, func(t *testing.T, l *longList) {
		_, err := l.zk.Set(l.ctx, longResource.JournalPath(), []byte("-{"), zk.AnyVersion)
		require.NoError(t, err)
		time.Sleep(6 * time.Second)
		require.False(t, mayRead(l.c.Broker(1).View().Image(), "ann"))
		require.True(t, l.journaled(), "an operator may want to see it")
		l.change(1, acl.Change{Remove: &acl.Filter{Operation: acl.All, PermissionType: acl.Deny}})
		l.requireFolded("first")
	})
}

// The broker does not read back a long list that it has written, but it never shows one that it has failed to write.
func TestLongListOfACLsIsNotReadBack(t *testing.T) {
	withLongList(t, 1, func(t *testing.T, l *longList) {
		time.Sleep(15 * time.Second) // a list that has not changed recently gets no journal
		require.Less(t, l.bytesOf(func() { l.change(1, denying("bob")) }), int64(300_000))

		b, path := l.c.Broker(1), longResource.Path()
		stat, err := l.zk.Exists(l.ctx, path)
		require.NoError(t, err)
		refused, other := acl.Encode(denying(strings.Repeat("x", 20000)).Add), acl.Encode(denying("other").Add)
		_, err = b.View().Session().Write(l.ctx, path, refused, zk.SetOp(path, refused, stat.Version-1))
		require.ErrorIs(t, err, zk.ErrBadVersion)
		_, err = l.zk.Set(l.ctx, path, other, stat.Version)
		require.NoError(t, err)
		time.Sleep(time.Second) // the reader may rest between images
		require.Equal(t, other, hashtrie.Get(b.View().Image().ACLZnodes, longResource).Value())
	})
}
