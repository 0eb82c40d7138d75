package apache

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// Image is the state of an Apache ZooKeeper server, rebuilt from a snapshot and the transactions logged after it. The
// snapshot is fuzzy: it may already contain the effects of some of those transactions.
type Image struct {
	Zxid     int64           // of the last transaction
	Sessions map[int64]int32 // by id: timeout in ms
	Nodes    map[string]*Node

	ephemerals          map[int64]map[string]struct{} // by session: paths
	unreadableSnapshots []int64                       // zxids of newer snapshots, which cannot be read
	logsOnly            bool                          // no snapshot was read: the logs are all there is
	missingZnode        string                        // if logsOnly: a znode that a transaction needs but no earlier one created
}

// checkNoGapBefore returns an error if going on to transaction next would skip the zxid of an unreadable snapshot,
// which means that the logs have a gap.
func (im *Image) checkNoGapBefore(next int64) error {
	for _, z := range im.unreadableSnapshots {
		if im.Zxid < z && z < next {
			return fmt.Errorf("the logs end at 0x%x, before the snapshot of 0x%x that cannot be read", im.Zxid, z)
		}
	}
	return nil
}

// Node is a znode, as it is stored.
type Node struct {
	Data  []byte     // nil: null
	ACL   []jute.ACL // nil until a log entry supplies a list that the fuzzy snapshot lacks
	Czxid int64
	Mzxid int64
	Pzxid int64
	Ctime int64 // ms
	Mtime int64 // ms

	Version  int32
	Cversion int32 // children created, ever
	Aversion int32
	Owner    int64 // see Kind
}

// Kind is the kind of a znode, which ZooKeeper encodes in the ephemeral owner.
type Kind uint8

// The kinds of znodes.
const (
	Persistent Kind = iota
	Ephemeral
	Container
	TTL
)

// The ephemeral owner of a TTL znode is the byte ownerExtended, 16 zero bits, and 40 bits of milliseconds.
const (
	ownerContainer = -1 << 63
	ownerExtended  = 0xff // the uppermost byte
	ownerTTLMax    = 1<<40 - 1
)

// Kind returns the znode's kind and, of an ephemeral, its session or, of a TTL
// znode, its time to live in ms.
func (n *Node) Kind() (Kind, int64) {
	switch {
	case n.Owner == 0:
		return Persistent, 0
	case n.Owner == ownerContainer:
		return Container, 0
	case uint64(n.Owner)>>56 == ownerExtended && uint64(n.Owner)>>40&0xffff == 0:
		return TTL, n.Owner & ownerTTLMax
	}
	return Ephemeral, n.Owner
}

func newImage(zxid int64) *Image {
	return &Image{
		Zxid: zxid, Sessions: map[int64]int32{}, Nodes: map[string]*Node{}, ephemerals: map[int64]map[string]struct{}{},
	}
}

// initialImage returns the state that a server begins with.
func initialImage() *Image {
	im := newImage(0)
	im.logsOnly = true
	for _, path := range []string{"/", "/zookeeper", "/zookeeper/quota"} {
		im.add(path, &Node{Data: []byte{}, ACL: jute.OpenACL()})
	}
	im.add("/zookeeper/config", &Node{Data: []byte{}, ACL: []jute.ACL{{Perms: jute.PermRead, ID: jute.ID{Scheme: "world", ID: "anyone"}}}, Aversion: -1})
	return im
}

func (im *Image) add(path string, n *Node) {
	im.Nodes[path] = n
	kind, session := n.Kind()
	if kind != Ephemeral {
		return
	}
	if im.ephemerals[session] == nil {
		im.ephemerals[session] = map[string]struct{}{}
	}
	im.ephemerals[session][path] = struct{}{}
}

// Paths returns the paths of all znodes, parents before their children.
func (im *Image) Paths() []string {
	return slices.SortedFunc(maps.Keys(im.Nodes), func(a, b string) int {
		return cmp.Or(cmp.Compare(depth(a), depth(b)), cmp.Compare(a, b))
	})
}

func depth(path string) int {
	if path == "/" {
		return 0
	}
	return strings.Count(path, "/")
}

func parent(path string) string { return path[:max(1, strings.LastIndexByte(path, '/'))] }

// finishReplay removes the ephemerals of closed sessions, as a starting leader does. It returns an error if a znode
// still has no ACL.
func (im *Image) finishReplay() error {
	for session := range im.ephemerals {
		if _, alive := im.Sessions[session]; !alive {
			im.endSession(session, 0) // no transaction does this, so the parents keep their pzxid
		}
	}
	for path, n := range im.Nodes {
		if n.ACL == nil {
			return fmt.Errorf("%w: znode %.200q refers to an access control list that does not exist", ErrCorrupt, path)
		}
	}
	return nil
}

// header is what every transaction begins with.
type header struct {
	session, zxid, time int64
	op                  jute.OpCode
}

// Apply applies a logged transaction, if it is newer than the image.
func (im *Image) Apply(txn []byte) error {
	r := jute.NewReader(txn)
	h := header{session: r.Int64()}
	_ = r.Int32() // cxid
	h.zxid = r.Int64()
	h.time = r.Int64()
	h.op = jute.OpCode(r.Int32())
	if r.Err() != nil {
		return fmt.Errorf("transaction header: %w", r.Err())
	}

	if h.zxid <= im.Zxid {
		return nil
	}
	if err := im.checkNoGapBefore(h.zxid); err != nil {
		return err
	}

	if err := im.applyChecked(&h, &r); err != nil {
		return fmt.Errorf("transaction 0x%x of type %d: %w", h.zxid, h.op, err)
	}
	im.Zxid = h.zxid
	return nil
}

// applyChecked is apply, and also fails if the operation shows that the logs lack an earlier transaction.
func (im *Image) applyChecked(h *header, r *jute.Reader) error {
	if err := im.apply(h, r); err != nil {
		return err
	}
	if im.missingZnode != "" {
		return fmt.Errorf("the transaction that created %.200q is in none of the logs, and there is no snapshot", im.missingZnode)
	}
	return nil
}

// apply applies one operation. It skips an operation that no longer fits, because a fuzzy snapshot may already contain
// its effect.
func (im *Image) apply(h *header, r *jute.Reader) error {
	switch h.op {
	case jute.OpCreateSession:
		im.Sessions[h.session] = r.Int32()
	case jute.OpCloseSession:
		delete(im.Sessions, h.session)
		im.endSession(h.session, h.zxid)
	case jute.OpCreate, jute.OpCreate2, jute.OpCreateContainer, jute.OpCreateTTL:
		im.create(h, r)
	case jute.OpDelete, jute.OpDeleteContainer:
		im.remove(r.String(), h.zxid)
	case jute.OpSetData, jute.OpReconfig:
		path := r.String()
		data := r.Buffer()
		version := r.Int32()
		if n := im.find(path); n != nil {
			n.Data = data
			n.Version = version
			n.Mzxid = h.zxid
			n.Mtime = h.time
		}
	case jute.OpSetACL:
		path := r.String()
		acl := r.ACLs()
		version := r.Int32()
		if n := im.find(path); n != nil {
			n.ACL = acl
			n.Aversion = version
		}
	case jute.OpMulti:
		return im.multi(h, r)
	case jute.OpCheck, jute.OpError:
		return nil
	default:
		return fmt.Errorf("type %d is not known", h.op)
	}
	return r.Err()
}

// find returns the znode that a transaction is about, or nil. A fuzzy snapshot may lack a znode that was deleted
// later. Without a snapshot the absence means a gap in the logs, which find records in missingZnode.
func (im *Image) find(path string) *Node {
	n := im.Nodes[path]
	if n == nil && im.logsOnly {
		im.missingZnode = path
	}
	return n
}

// decodeCreate decodes a create. cversion is the parent's new one, or -1 in logs from before release 3.4.
func decodeCreate(h *header, r *jute.Reader) (path string, n *Node, cversion int32) {
	path = r.String()
	n = &Node{Data: r.Buffer(), ACL: r.ACLs(), Czxid: h.zxid, Mzxid: h.zxid, Pzxid: h.zxid, Ctime: h.time, Mtime: h.time}
	if h.op == jute.OpCreate || h.op == jute.OpCreate2 {
		if ephemeral := r.Bool(); ephemeral {
			n.Owner = h.session
		}
	} else if h.op == jute.OpCreateContainer {
		n.Owner = ownerContainer
	}
	cversion = -1
	if r.Len() >= 4 {
		cversion = r.Int32()
	}
	if h.op == jute.OpCreateTTL {
		n.Owner = TTL.Owner(r.Int64())
	}
	return path, n, cversion
}

// create adds a znode and advances its parent's cversion, as far as the fuzzy snapshot has not done so already.
func (im *Image) create(h *header, r *jute.Reader) {
	path, n, cversion := decodeCreate(h, r)
	if r.Err() != nil {
		return
	}

	p := im.Nodes[parent(max(path, "/"))] // max keeps a malformed, empty path from panicking
	missesEarlierCreate := p == nil || cversion > p.Cversion+1
	if im.logsOnly && missesEarlierCreate {
		im.missingZnode = path // the logs lack the creation of its parent or of a sibling
	}
	if p == nil {
		return
	}

	if old := im.Nodes[path]; old == nil {
		im.add(path, n)
	} else if old.ACL == nil {
		old.ACL = n.ACL
	}
	if cversion < 0 {
		cversion = p.Cversion + 1
	}
	if cversion > p.Cversion {
		p.Cversion = cversion
		p.Pzxid = max(p.Pzxid, h.zxid)
	}
}

func (im *Image) remove(path string, zxid int64) {
	n := im.find(path)
	if n == nil || path == "/" {
		return
	}
	delete(im.Nodes, path)
	if kind, session := n.Kind(); kind == Ephemeral {
		delete(im.ephemerals[session], path)
	}
	if p := im.Nodes[parent(path)]; p != nil {
		p.Pzxid = max(p.Pzxid, zxid)
	}
}

// endSession removes a session's ephemerals.
func (im *Image) endSession(session, zxid int64) {
	for path := range im.ephemerals[session] {
		im.remove(path, zxid)
	}
	delete(im.ephemerals, session)
}

// multi does all operations of a transaction, or none if one of them failed.
func (im *Image) multi(h *header, r *jute.Reader) error {
	type part struct {
		op   jute.OpCode
		body []byte
	}
	var parts []part
	for range r.Count(8) { // an operation has at least a type and a length, of 4 bytes each
		p := part{jute.OpCode(r.Int32()), r.Buffer()}
		if p.op == jute.OpError {
			return r.Err()
		}
		parts = append(parts, p)
	}
	if r.Err() != nil {
		return r.Err()
	}

	for i, p := range parts {
		if p.op == jute.OpMulti {
			return fmt.Errorf("operation %d: a multi in a multi", i)
		}
		sub := *h
		body := jute.NewReader(p.body)
		sub.op = p.op
		if err := im.apply(&sub, &body); err != nil {
			return fmt.Errorf("operation %d: %w", i, err)
		}
	}
	return nil
}
