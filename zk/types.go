package zk

import (
	"crypto/fips140"
	"crypto/sha1" //nolint:gosec // the digest scheme of ZooKeeper is SHA-1
	"encoding/base64"
	"fmt"
	"strings"
	"time"
)

// AnyVersion, as the version of Set, Delete, SetACL and the operations of Multi, matches every version.
const AnyVersion int32 = -1

// Stat is the metadata that ZooKeeper keeps for a znode. Its field names are ZooKeeper's ("ZooKeeper Stat Structure" in
// its programmer's guide).
type Stat struct {
	Czxid          int64 // zxid of the create
	Mzxid          int64 // zxid of the last set
	Ctime          int64 // milliseconds since 1970, of the create; see CreatedAt
	Mtime          int64 // milliseconds since 1970, of the last set; see ModifiedAt
	Version        int32 // sets since the create
	Cversion       int32 // creates and deletes of children
	Aversion       int32 // changes of the ACL
	EphemeralOwner int64 // session id of an ephemeral's owner, else 0
	DataLength     int32 // bytes
	NumChildren    int32
	Pzxid          int64 // zxid of the last create or delete of a child
}

// CreatedAt returns Ctime as a time. It comes from the clock of the ensemble's leader.
func (s Stat) CreatedAt() time.Time { return time.UnixMilli(s.Ctime) }

// ModifiedAt returns Mtime as a time. It comes from the clock of the ensemble's leader.
func (s Stat) ModifiedAt() time.Time { return time.UnixMilli(s.Mtime) }

// Perm is a set of permissions of an ACL. Its values are [PermRead], [PermWrite], [PermCreate], [PermDelete],
// [PermAdmin] and [PermAll].
type Perm int32

// The permissions. PermDelete and PermCreate on a znode are about its children.
const (
	PermRead   Perm = 1 << iota // data, children, ACL
	PermWrite                   // data
	PermCreate                  // of children
	PermDelete                  // of children
	PermAdmin                   // change the ACL
	PermAll    Perm = PermRead | PermWrite | PermCreate | PermDelete | PermAdmin
)

// String returns the permissions in zkCli's letters, such as "cdrwa".
func (p Perm) String() string {
	var b strings.Builder
	for _, x := range []struct {
		bit    Perm
		letter byte
	}{{PermCreate, 'c'}, {PermDelete, 'd'}, {PermRead, 'r'}, {PermWrite, 'w'}, {PermAdmin, 'a'}} {
		if p&x.bit != 0 {
			b.WriteByte(x.letter)
		}
	}
	return b.String()
}

// ID is an identity under an authentication scheme, such as {"digest", "ann:UA3k…="}, {"ip", "10.0.0.0/8"} or {"world",
// "anyone"}.
type ID struct {
	Scheme string
	ID     string
}

// ACL grants permissions on one znode, not on its children, to an identity.
type ACL struct {
	Perms Perm
	ID    ID
}

// String returns the entry in zkCli's format, such as "world:anyone:cdrwa".
func (a ACL) String() string {
	return fmt.Sprintf("%s:%s:%s", a.ID.Scheme, a.ID.ID, a.Perms)
}

// WorldACL grants perms to every client. A znode that is created without an ACL gets WorldACL(PermAll).
func WorldACL(perms Perm) ACL { return ACL{perms, ID{"world", "anyone"}} }

// AuthACL grants perms to every identity that this client has added by AddAuth, or has gained by SASL or a certificate.
// The server replaces the entry with those identities.
func AuthACL(perms Perm) ACL { return ACL{perms, ID{"auth", ""}} }

// DigestACL grants perms to clients that add DigestAuth(user, password). It hashes by SHA-1, which
// GODEBUG=fips140=only forbids: the result is then an entry that servers refuse with ErrInvalidACL, so use AuthACL.
func DigestACL(perms Perm, user, password string) ACL {
	if fips140.Enforced() {
		return ACL{perms, ID{"digest", ""}}
	}
	sum := sha1.Sum([]byte(user + ":" + password)) //nolint:gosec // as above
	return ACL{perms, ID{"digest", user + ":" + base64.StdEncoding.EncodeToString(sum[:])}}
}

// SASLACL grants perms to clients that authenticate by SASL as user.
func SASLACL(perms Perm, user string) ACL { return ACL{perms, ID{"sasl", user}} }

// Auth is a credential that a client presents to its servers.
type Auth struct {
	Scheme string
	Data   []byte // read at each connect; the caller must not modify it
}

// DigestAuth returns a credential for the digest scheme.
func DigestAuth(user, password string) Auth {
	return Auth{"digest", []byte(user + ":" + password)}
}

// CreateMode is the kind of znode that a create makes. Its values are [Persistent], [Ephemeral],
// [PersistentSequential], [EphemeralSequential], [Container], and those of [PersistentTTL] and
// [PersistentSequentialTTL].
type CreateMode int64

// The kinds of znodes. Sequential ones get the parent's ten-digit counter
// appended to their name; ephemeral ones live as long as the session that made
// them and have no children; a container is deleted after its last child, unless
// it holds data that was set after its creation.
const (
	Persistent           CreateMode = 0
	Ephemeral            CreateMode = 1
	PersistentSequential CreateMode = 2
	EphemeralSequential  CreateMode = 3
	Container            CreateMode = 4
)

// A CreateMode has the protocol's create flags in its low byte, and above them the time to live in milliseconds.
const (
	flagTTL           = 5
	flagTTLSequential = 6
	ttlShift          = 8
)

// PersistentTTL is a znode that the server deletes when it has not been set for ttl and has no children. ttl must be
// from 1 ms to about 34 years. The server needs [Config].ExtendedTypes, which is zookeeper.extendedTypesEnabled in
// Apache ZooKeeper; otherwise the create fails with ErrUnimplemented. [Open] sets ExtendedTypes.
func PersistentTTL(ttl time.Duration) CreateMode {
	return flagTTL | CreateMode(ttl.Milliseconds())<<ttlShift
}

// PersistentSequentialTTL is PersistentTTL with a sequential name.
func PersistentSequentialTTL(ttl time.Duration) CreateMode {
	return flagTTLSequential | CreateMode(ttl.Milliseconds())<<ttlShift
}

// Sequential reports whether the parent's counter is appended to the name.
func (m CreateMode) Sequential() bool {
	f := m.flags()
	return f == int32(PersistentSequential) || f == int32(EphemeralSequential) || f == flagTTLSequential
}

// Ephemeral reports whether the znode is deleted when its session ends.
func (m CreateMode) Ephemeral() bool {
	return m == Ephemeral || m == EphemeralSequential
}

func (m CreateMode) flags() int32 { return int32(m & (1<<ttlShift - 1)) }
func (m CreateMode) ttl() int64   { return int64(m >> ttlShift) }
func (m CreateMode) hasTTL() bool { return m.flags() == flagTTL || m.flags() == flagTTLSequential }
