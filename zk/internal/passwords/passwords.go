package passwords

import (
	"log/slog"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"

	"github.com/vivarium-go/vivarium/internal/security/digestmd5"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
	"github.com/vivarium-go/vivarium/zk/internal/tree"
)

// formerMax bounds the former passwords that stay valid for one user.
const formerMax = 8

// Table holds the keys of the valid passwords. It is safe for concurrent use.
type Table struct {
	configured map[string]digestmd5.Key
	changes    func(user string) (password string, ok bool) // may be nil
	tree       func() *tree.Tree
	log        *slog.Logger

	mu struct {
		sync.Mutex
		valid map[string][]digestmd5.Key // by user, the newest first; a list is replaced, never changed
	}
}

// New returns the table of a server. currentTree returns the server's tree, or nil while it has none.
func New(cfg *servercfg.Config, currentTree func() *tree.Tree, log *slog.Logger) *Table {
	t := &Table{configured: cfg.SASLKeys(), changes: cfg.SASLPassword, tree: currentTree, log: log}
	t.mu.valid = map[string][]digestmd5.Key{}
	for user, key := range t.configured {
		t.mu.valid[user] = []digestmd5.Key{key}
	}
	return t
}

// Refresh applies the changes of all known users, so that a removal counts even if the user is added again later.
func (t *Table) Refresh() {
	t.mu.Lock()
	users := slices.Collect(maps.Keys(t.mu.valid))
	t.mu.Unlock()
	for _, user := range users {
		t.Keys(user)
	}
}

// Keys returns the keys with which a user may be logged in now. The caller must not change the list.
func (t *Table) Keys(user string) []digestmd5.Key {
	key, known := t.newestKey(user)
	keys, keptFormer := t.update(user, key, known)
	if keptFormer {
		t.log.Warn("a replaced password stays valid beside the new one, because Kafka's brokers may log in with it; "+
			"to withdraw it, restart this server after the brokers, or remove the user", "user", user)
	}
	return keys
}

func (t *Table) newestKey(user string) (_ digestmd5.Key, known bool) {
	if t.changes != nil && user != "" {
		if password, ok := t.changes(user); ok {
			return digestmd5.NewKey(user, digestmd5.Realm, password), password != ""
		}
	}
	key, known := t.configured[user]
	return key, known
}

// update stores a user's newest key, and returns the valid ones. keptFormer is true once for each such replacement.
func (t *Table) update(user string, newest digestmd5.Key, known bool) (keys []digestmd5.Key, keptFormer bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !known {
		delete(t.mu.valid, user)
		return nil, false
	}

	former := t.mu.valid[user]
	if len(former) > 0 && former[0] == newest {
		return former, false
	}

	keys = []digestmd5.Key{newest}
	if len(former) > 0 && mayBeBrokers(t.tree(), user) {
		keys = append(keys, former[:min(len(former), formerMax)]...)
	}
	t.mu.valid[user] = keys
	return keys, len(keys) > 1
}

// mayBeBrokers reports whether a user may write the registration of a running broker, under any chroot. It asks the
// tree and not the connections, since a broker may move to this server later. Without zookeeper.set.acl everybody may
// write registrations, so any user may be the brokers'.
func mayBeBrokers(znodes *tree.Tree, user string) bool {
	if znodes == nil {
		return false
	}

	namesUser := func(entry jute.ACL) bool { return entry.ID == jute.ID{Scheme: servercfg.SchemeSASL, ID: user} }
	for _, session := range znodes.Sessions(nil) {
		ephemerals, _ := znodes.Ephemerals(session.ID, "")
		for _, name := range ephemerals {
			if !strings.HasSuffix(path.Dir(name), "/brokers/ids") {
				continue
			}
			registration, _ := znodes.Lookup(name)
			if !registration.Exists() {
				continue
			}
			open := znodes.Allowed(registration.ACL(), jute.PermWrite, nil)
			if open || slices.ContainsFunc(registration.ACL().Entries(), namesUser) {
				return true
			}
		}
	}
	return false
}
