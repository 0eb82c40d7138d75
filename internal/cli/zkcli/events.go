package zkcli

import (
	"fmt"

	"github.com/vivarium-go/vivarium/zk"
)

// noZxid is what zkCli prints for an event that no transaction has caused.
const noZxid = -1

// onState prints the states of the session as zkCli's watcher does.
func (sh *shell) onState(s zk.State) {
	if s == zk.StateClosed && sh.ctx.Err() != nil {
		return // the shell itself was cancelled
	}
	text := map[zk.State]string{
		zk.StateConnecting: "Disconnected", zk.StateConnected: "SyncConnected", zk.StateReadOnly: "ConnectedReadOnly",
		zk.StateExpired: "Expired", zk.StateAuthFailed: "AuthFailed", zk.StateClosed: "Closed",
	}[s]
	sh.printEvent(text, "None", "null", noZxid)
	if sh.login != nil && (s == zk.StateConnected || s == zk.StateReadOnly) {
		sh.printEvent("SaslAuthenticated", "None", "null", noZxid)
	}
}

func (sh *shell) printEvent(state, typ, path string, zxid int64) {
	if !sh.eventsMuted.Load() {
		sh.stdout.println(fmt.Sprintf("\nWATCHER::\n\nWatchedEvent state:%s type:%s path:%s zxid: %d", state, typ, path, zxid))
	}
}

// The event types that zkCli prints when a watch is removed.
const (
	dataWatchRemoved       = "DataWatchRemoved"
	childWatchRemoved      = "ChildWatchRemoved"
	persistentWatchRemoved = "PersistentWatchRemoved"
)

// watcher returns a callback that prints watch events. A change that triggers several watches is printed once, because
// zkCli has one watcher for all. removed is the type to print when the watch is removed.
func (sh *shell) watcher(removed string) func(zk.Event) {
	return func(e zk.Event) {
		typ := map[zk.EventType]string{
			zk.EventCreated: "NodeCreated", zk.EventDeleted: "NodeDeleted", zk.EventDataChanged: "NodeDataChanged",
			zk.EventChildrenChanged: "NodeChildrenChanged",
		}[e.Type]
		switch {
		case e.Type == zk.EventWatchRemoved:
			sh.printEvent("SyncConnected", removed, e.Path, noZxid)
		case typ != "" && e != sh.lastEvent: // typ is empty for the session's events, which onState prints
			sh.lastEvent = e
			sh.printEvent("SyncConnected", typ, e.Path, e.Zxid)
		}
	}
}
