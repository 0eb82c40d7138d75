package zktest_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/vivarium-go/vivarium/internal/testtools/example"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// The next two writes to a znode get an error code. In these examples example.Test stands for a test function.
func ExampleEnsemble_Inject() {
	example.Test(func(t *testing.T) {
		e := zktest.Start(t)
		e.Put("/config", "old")
		fault := e.Inject(zktest.Set, zktest.Fault{Path: "/config", Times: 2, Err: zk.ErrBadVersion})

		client := e.Connect()
		for range 3 {
			_, err := client.Set(t.Context(), "/config", []byte("new"), zk.AnyVersion)
			fmt.Println(errors.Is(err, zk.ErrBadVersion))
		}
		e.WaitData("/config", "new")
		fmt.Println(fault.Hits())
	})
	// Output:
	// true
	// true
	// false
	// 2
}

// The trap of every lock: the znode is created, and the client does not learn its name.
func ExampleEnsemble_Inject_lostResponse() {
	example.Test(func(t *testing.T) {
		e := zktest.Start(t)
		e.Put("/locks", "")
		e.Inject(zktest.Create, zktest.Fault{Path: "/locks", LoseResponse: true})

		_, err := e.Connect().Create(t.Context(), "/locks/l-", nil, zk.EphemeralSequential)
		fmt.Println(errors.Is(err, zk.ErrConnectionLoss), e.WaitChildren("/locks", 1))
	})
	// Output: true [l-0000000000]
}

// A slow server, in virtual time.
func ExampleEnsemble_Inject_delay() {
	example.Test(func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			e := zktest.Start(t)
			e.Inject(zktest.AnyOp, zktest.Fault{Delay: time.Second, Times: zktest.Always})
			client, began := e.Connect(), time.Now()
			_, err := client.Exists(t.Context(), "/")
			fmt.Println(err, time.Since(began).Round(time.Second))
		})
	})
	// Output: <nil> 1s
}

// A client that takes only addresses connects over TCP, and loses its session.
func ExampleEnsemble_ExpireSession() {
	example.Test(func(t *testing.T) {
		e := zktest.Start(t, zktest.RealPorts())
		client, err := zk.Connect(t.Context(), zk.ClientConfig{Servers: e.Addrs()})
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		fmt.Println(client.Create(t.Context(), "/leader", nil, zk.Ephemeral))

		e.ExpireSession(client.SessionID())
		e.WaitGone("/leader")
		<-client.Done()
		fmt.Println(errors.Is(client.Err(), zk.ErrSessionExpired))
	})
	// Output:
	// /leader <nil>
	// true
}

// A leader that is cut off stops leading before the next one is elected.
func ExampleEnsemble_CutOff() {
	example.Test(func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			e := zktest.Start(t)
			var leaders atomic.Int32
			elected := make(chan *zk.Client, 2)
			lead := func(leading context.Context, client *zk.Client, _ *recipes.Grant) error {
				if leaders.Add(1) > 1 {
					t.Error("two leaders at once")
				}
				defer leaders.Add(-1)
				elected <- client
				<-leading.Done()
				return nil
			}
			var candidates sync.WaitGroup
			t.Cleanup(candidates.Wait)
			for range 2 {
				selector := recipes.NewLeaderSelector(e.ConnectContext, "/scheduler")
				candidates.Go(func() { _ = selector.Run(t.Context(), lead) })
			}

			first := <-elected
			e.CutOff(first)
			second := <-elected // once the first leader's session has expired
			fmt.Println("replaced:", second != first, "leaders:", leaders.Load())
		})
	})
	// Output: replaced: true leaders: 1
}

// An ensemble takes writes while the disk of a follower hangs.
func Example_hangingDisk() {
	example.Test(func(t *testing.T) {
		e := zktest.Start(t)
		sick := e.Leader()%3 + 1
		client := e.ConnectTo(sick%3 + 1)
		e.HangDisk(sick)
		fmt.Println(client.Create(t.Context(), "/config", nil, zk.Persistent))
	})
	// Output: /config <nil>
}
