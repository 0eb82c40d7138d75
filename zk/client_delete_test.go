package zk_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// plant creates a tree: wide, deep, and of many small directories.
func plant(t *testing.T, c *zk.Client, root string) {
	t.Helper()
	require.NoError(t, c.EnsurePath(t.Context(), root+"/deep"+deep(300)))
	var made sync.WaitGroup
	create := func(path string) {
		made.Add(1)
		c.Go(t.Context(), zk.CreateOp(path, nil, zk.Persistent), func(res zk.OpResult) {
			if res.Err != nil {
				t.Error(res.Err)
			}
			made.Done()
		})
	}
	for i := range 600 {
		create(fmt.Sprintf("%s/%d", root, i))
		for j := range i % 5 {
			create(fmt.Sprintf("%s/%d/%d", root, i, j))
		}
	}
	made.Wait()
}

func deep(levels int) (path string) {
	for range levels {
		path += "/x"
	}
	return path
}

// Trees of every form go, also while connections break.
func TestDeleteAll(t *testing.T) {
	e := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
	c := e.Connect()
	for _, lost := range []bool{false, true} {
		plant(t, c, "/tree")
		n, err := c.CountDescendants(t.Context(), "/")
		require.NoError(t, err)
		if lost {
			e.LoseReply(c)
		}
		require.NoError(t, c.DeleteAll(t.Context(), "/tree"))
		_, err = c.Exists(t.Context(), "/tree")
		require.ErrorIs(t, err, zk.ErrNoNode)
		left, err := c.CountDescendants(t.Context(), "/")
		require.NoError(t, err)
		require.Equal(t, 302+600+1200, n-left)
	}
}

// What may not be deleted is named, whatever else is going on.
func TestDeleteAllRefused(t *testing.T) {
	c := zktest.Start(t, zk.EnsembleConfig{Servers: 1}).Connect()
	plant(t, c, "/tree")
	_, err := c.SetACL(t.Context(), "/tree/4", zk.AnyVersion, zk.WorldACL(zk.PermAll&^zk.PermDelete))
	require.NoError(t, err)
	err = c.DeleteAll(t.Context(), "/tree")
	require.ErrorIs(t, err, zk.ErrNoAuth)
	require.ErrorContains(t, err, "/tree/4/")
	_, err = c.Exists(t.Context(), "/tree/4/0")
	require.NoError(t, err)
}

// A callback may call it, as any other method.
func TestDeleteAllInCallback(t *testing.T) {
	c := zktest.Start(t, zk.EnsembleConfig{Servers: 1}).Connect()
	plant(t, c, "/tree")
	deleted := make(chan error, 1)
	_, _, err := c.Get(t.Context(), "/", zk.Watch(func(zk.Event) { deleted <- c.DeleteAll(t.Context(), "/tree") }))
	require.NoError(t, err)
	_, err = c.Set(t.Context(), "/", nil, zk.AnyVersion)
	require.NoError(t, err)
	require.NoError(t, <-deleted)
}

// countdownContext ends itself at a chosen call of Done, and so between two steps of the code that uses it.
type countdownContext struct {
	context.Context
	cancel    context.CancelFunc
	callsLeft atomic.Int32
}

func (c *countdownContext) Done() <-chan struct{} {
	if c.callsLeft.Add(-1) == 0 {
		c.cancel()
	}
	return c.Context.Done()
}

// Wherever its context ends, DeleteAll reports success only if the znodes are gone.
func TestDeleteAllInterrupted(t *testing.T) {
	c := zktest.Start(t, zk.EnsembleConfig{Servers: 1}).Connect()
	require.NoError(t, c.EnsurePath(t.Context(), "/tree/leaf"))
	for calls := int32(1); ; calls++ {
		inner, cancel := context.WithCancel(t.Context())
		ctx := &countdownContext{Context: inner, cancel: cancel}
		ctx.callsLeft.Store(calls)
		err := c.DeleteAll(ctx, "/")
		cancel()
		if err == nil {
			break
		}
		require.ErrorIs(t, err, context.Canceled)
	}
	_, err := c.Exists(t.Context(), "/tree")
	require.ErrorIs(t, err, zk.ErrNoNode)
}
