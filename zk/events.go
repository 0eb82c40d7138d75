package zk

import "fmt"

// EventType says what happened. Its values are [EventCreated], [EventDeleted], [EventDataChanged],
// [EventChildrenChanged], [EventWatchRemoved], [EventResync] and [EventSession].
type EventType int32

// The types of events. The first four have the protocol's numbers.
const (
	EventCreated         EventType = 1
	EventDeleted         EventType = 2
	EventDataChanged     EventType = 3
	EventChildrenChanged EventType = 4

	// EventWatchRemoved means that RemoveWatches has removed the watch. It is the watch's last event.
	EventWatchRemoved EventType = 7

	// EventResync is delivered to a persistent watch when the client has reconnected and has set the watch again.
	// Changes in between were missed, so read the znodes again. Reads from now on, together with the events after this
	// one, miss no change.
	EventResync EventType = 100

	// EventSession means that the session has ended (State says how), and the watch with it. It is the watch's last
	// event.
	EventSession EventType = 101
)

var eventText = map[EventType]string{
	EventCreated: "created", EventDeleted: "deleted", EventDataChanged: "data changed", EventChildrenChanged: "children changed",
	EventWatchRemoved: "watch removed", EventResync: "resync", EventSession: "session",
}

// String returns the type in words, such as "data changed".
func (t EventType) String() string {
	if s, ok := eventText[t]; ok {
		return s
	}
	return fmt.Sprintf("event type %d", int32(t))
}

// Event is the notification that a watch receives.
type Event struct {
	Type  EventType
	State State  // of the client when the event arrived
	Path  string // of the znode, without the client's chroot; EventResync: the watch's path
	Zxid  int64  // of the change; 0 where the server does not say (ZooKeeper before 3.9)
}

// String returns the event in words, such as "data changed /a".
func (e Event) String() string {
	if e.Type == EventSession {
		return fmt.Sprintf("session %s: %s", e.State, e.Path)
	}
	return e.Type.String() + " " + e.Path
}

// State is the state of a client. Its values are [StateConnecting], [StateConnected], [StateReadOnly], [StateExpired],
// [StateAuthFailed] and [StateClosed].
type State int32

// The states of a client. The last three are final.
const (
	StateConnecting State = iota // disconnected: the session may or may not be alive (Curator's SUSPENDED)
	StateConnected
	StateReadOnly   // connected to a server that has lost its quorum; see ClientConfig.ReadOnly
	StateExpired    // a server has said that the session has ended; a client that is cut off stays in StateConnecting
	StateAuthFailed // a server has refused a credential
	StateClosed
)

var stateText = [...]string{"connecting", "connected", "read-only", "expired", "authentication failed", "closed"}

// String returns the state in words.
func (s State) String() string {
	if s >= 0 && int(s) < len(stateText) {
		return stateText[s]
	}
	return fmt.Sprintf("state %d", int32(s))
}

// Final reports whether the client has stopped for good: its session expired, a credential was refused, or it was
// closed.
func (s State) Final() bool { return s >= StateExpired }

// ReadOption is an option of Get, Exists and Children, made by Watch. The zero
// value is no option.
type ReadOption struct{ w *watcher }

// watcher is one callback. Its address is its identity.
type watcher struct{ fn func(Event) }

// Watch sets a one-shot watch with the read that it is passed to: fn is called once, for the first change of what was
// read, before any call on this client returns newer data. If the session ends first, fn gets an EventSession.
//
//   - Get: the znode is set or deleted. No watch is set if it does not exist.
//   - Exists: it is created, set or deleted.
//   - Children: a child is created or deleted, or the znode is deleted. No watch is set if it does not exist.
//
// Any other failed read sets no watch. Passing the same option again for the same path, while its watch is still set,
// does not add a second watch. Two different options are two watches.
//
// Callbacks of a client run one after the other on one goroutine, in the order of the changes. A callback may call the
// client. Until it returns, replies that the server sent after its event are held back from other callers, for 100 ms
// at most, so a callback should not wait for a lock that is held around a call.
//
// A watch can miss values that change in quick succession. To see every value, use an uncompacted topic of package mq.
// A nil fn sets no watch, like the zero ReadOption.
func Watch(fn func(Event)) ReadOption {
	if fn == nil {
		return ReadOption{}
	}
	return ReadOption{&watcher{fn}}
}

// AddWatchMode is the kind of a persistent watch. Its values are [WatchPersistent], for one znode and the list of its
// children, and [WatchRecursive], for a whole subtree with its data.
type AddWatchMode int32

// The kinds of persistent watches.
const (
	// WatchPersistent reports when one znode is created or deleted, and when its data or its children change.
	WatchPersistent AddWatchMode = 0
	// WatchRecursive reports when a znode or any of its descendants is created or deleted, or its data changes. It
	// never reports a change of children, because each child's creation and deletion is reported instead.
	WatchRecursive AddWatchMode = 1
)

// WatchKind is what RemoveWatches removes and CheckWatches looks for. Its values are [ChildWatches], [DataWatches],
// [AnyWatches], [PersistentWatches] and [RecursiveWatches].
type WatchKind int32

// The kinds of watches. The last two need ZooKeeper 3.9 or later.
const (
	ChildWatches      WatchKind = 1 // of Children
	DataWatches       WatchKind = 2 // of Get and Exists
	AnyWatches        WatchKind = 3 // all
	PersistentWatches WatchKind = 4 // AddWatch with WatchPersistent
	RecursiveWatches  WatchKind = 5 // AddWatch with WatchRecursive
)
