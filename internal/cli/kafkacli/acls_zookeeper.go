package kafkacli

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// aclZnodes reads and writes Kafka's ACLs directly in ZooKeeper, which works without a broker and without a Kafka ACL.
// Its methods ignore their context argument, because each request gets a timeout of its own.
type aclZnodes struct{ c *call }

var aclRoots = map[mq.ACLPattern]string{mq.ACLLiteral: "/kafka-acl", mq.ACLPrefixed: "/kafka-acl-extended/prefixed"}

type aclZnode struct {
	Version int        `json:"version"`
	ACLs    []aclEntry `json:"acls"`
}

type aclEntry struct {
	Principal  string `json:"principal"`
	Permission string `json:"permissionType"`
	Operation  string `json:"operation"`
	Host       string `json:"host"`
}

// camelCase turns TRANSACTIONAL_ID into TransactionalId, and upperCase turns it back.
func camelCase[S ~string](name S) string {
	words := strings.FieldsFunc(string(name), func(r rune) bool { return r == '_' })
	for i, w := range words {
		words[i] = w[:1] + strings.ToLower(w[1:])
	}
	return strings.Join(words, "")
}

var wordBoundary = regexp.MustCompile(`([a-z])([A-Z])`)

func upperCase(name string) string {
	return strings.ToUpper(wordBoundary.ReplaceAllString(name, "${1}_$2"))
}

// toACL returns the entry as an ACL of a's resource.
func (e aclEntry) toACL(a mq.ACL) mq.ACL {
	a.Principal = e.Principal
	a.Host = e.Host
	a.Operation = mq.ACLOperation(upperCase(e.Operation))
	a.Permission = mq.ACLPermission(upperCase(e.Permission))
	return a
}

// A broker does not rewrite a long list of ACLs for each change. It appends the changes to a journal znode below
// aclJournals, and marks the list with an entry whose principal is aclJournalMark. Package mq/internal/cluster/acl
// defines the format.
const (
	aclJournals    = "/kafka-acl-extended/journals/"
	aclJournalMark = "Vivarium:journal"
)

// foldInJournal brings v, the value of the znode at path, up to date with its journal, if it has one. It returns the
// operation that deletes the journal, which a caller that writes v back must include in the same multi.
func (z aclZnodes) foldInJournal(path string, v *aclZnode) ([]zk.Op, error) {
	if !slices.ContainsFunc(v.ACLs, func(e aclEntry) bool { return e.Principal == aclJournalMark }) {
		return nil, nil
	}
	journalPath := aclJournals + url.PathEscape(path)
	// A broker may have folded the journal into the list since v was read, so read both in one atomic request.
	found, err := z.c.zookeeper.MultiRead(z.c.stepContext(), zk.GetOp(path), zk.GetOp(journalPath))
	if err != nil {
		return nil, err
	}

	list, journal := found[0], found[1]
	*v = aclZnode{}
	if len(list.Data) > 0 {
		err = json.Unmarshal(list.Data, v)
	}

	for _, r := range found {
		if !errors.Is(r.Err, zk.ErrNoNode) {
			err = cmp.Or(err, r.Err)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("znode %s or its journal: %w", path, err)
	}

	entries, ok := applyJournal(v.ACLs, journal.Data)
	if !ok {
		return nil, nil // the brokers ignore such a journal too
	}
	v.ACLs = entries
	return []zk.Op{zk.DeleteOp(journalPath, journal.Stat.Version)}, nil
}

// applyJournal applies a journal to a list. Each line is + or -, followed by the entry to add or remove as JSON.
// The first line must name the list's journal mark. The result is false if the journal is empty or damaged, or belongs
// to another list.
func applyJournal(list []aclEntry, journal []byte) (_ []aclEntry, ok bool) {
	list = slices.Clone(list)
	for i, line := range slices.Collect(bytes.Lines(journal)) {
		var e aclEntry
		lacksSign := line[0] != '+' && line[0] != '-'
		if json.Unmarshal(line[1:], &e) != nil || lacksSign || line[len(line)-1] != '\n' {
			return nil, false
		}
		namesMark := e.Principal == aclJournalMark && slices.Contains(list, e)
		if i == 0 && !namesMark {
			return nil, false
		}
		list = slices.DeleteFunc(list, func(other aclEntry) bool { return other == e })
		if line[0] == '+' {
			list = append(list, e)
		}
	}
	return list, len(journal) > 0
}

// replace removes a from its resource's znode, adds the given entries there, and notifies the brokers.
func (z aclZnodes) replace(a mq.ACL, with ...aclEntry) error {
	notification := changeNotification{"/kafka-acl-changes/acl_changes_", []byte(string(a.Resource) + ":" + a.Name)}
	if a.Pattern == mq.ACLPrefixed {
		notification = changeNotification{"/kafka-acl-extended-changes/acl_changes_", jsonOf(map[string]any{"version": 1, "resourceType": a.Resource, "name": a.Name, "patternType": a.Pattern})}
	}

	path := aclRoots[a.Pattern] + "/" + camelCase(a.Resource) + "/" + a.Name
	return updateZnode(z.c, path, notification, func(v *aclZnode) (znodeEdit, error) {
		deleteJournal, err := z.foldInJournal(path, v)
		if err != nil {
			return znodeEdit{}, err
		}
		v.Version = 1
		v.ACLs = slices.DeleteFunc(v.ACLs, func(e aclEntry) bool { return e.toACL(a) == a })
		v.ACLs = append(v.ACLs, with...)
		return znodeEdit{delete: len(v.ACLs) == 0, extraOps: deleteJournal}, nil
	})
}

func (z aclZnodes) CreateACLs(_ context.Context, all ...mq.ACL) error {
	// The caller lists denials last. Write them first, so that no intermediate state allows more than the final one.
	for _, a := range slices.Backward(all) {
		entry := aclEntry{a.Principal, camelCase(a.Permission), camelCase(a.Operation), a.Host}
		if err := z.replace(a, entry); err != nil {
			return err
		}
	}
	return nil
}

func (z aclZnodes) DescribeACLs(_ context.Context, filter mq.ACLFilter) ([]mq.ACL, error) {
	return z.find(filter)
}

func (z aclZnodes) DeleteACLs(_ context.Context, filters ...mq.ACLFilter) ([]mq.ACL, error) {
	found, err := z.find(filters...)
	if err != nil {
		return nil, err
	}
	// Remove denials last, so that no intermediate state allows too much. ALLOW sorts before DENY.
	slices.SortFunc(found, func(a, b mq.ACL) int { return cmp.Compare(a.Permission, b.Permission) })
	for i, a := range found {
		if err := z.replace(a); err != nil { // with nothing
			return found[:i], err
		}
	}
	return found, nil
}

// find returns the ACLs that match any of the filters. A resource's znode is ROOT/TYPE/NAME, and a name may contain
// slashes, so find walks the whole tree below each root.
func (z aclZnodes) find(filters ...mq.ACLFilter) (found []mq.ACL, _ error) {
	for pattern, root := range aclRoots {
		for queue := []string{root}; len(queue) > 0; queue = queue[1:] {
			path := queue[0]
			var v aclZnode
			if _, err := z.c.readZnode(path, &v); err != nil {
				return nil, err
			}
			if _, err := z.foldInJournal(path, &v); err != nil {
				return nil, err
			}

			kind, name, _ := strings.Cut(strings.TrimPrefix(path, root+"/"), "/")
			for _, e := range v.ACLs {
				a := e.toACL(mq.ACL{Resource: mq.ACLResource(upperCase(kind)), Name: name, Pattern: pattern})
				if slices.ContainsFunc(filters, func(f mq.ACLFilter) bool { return filterMatches(f, a) }) {
					found = append(found, a)
				}
			}

			children, err := z.c.znodeChildren(path)
			if err != nil {
				return nil, err
			}
			for _, child := range children {
				queue = append(queue, path+"/"+child)
			}
		}
	}
	return found, nil
}

func filterMatches(f mq.ACLFilter, a mq.ACL) bool {
	named := fieldMatches(f.Name, a.Name) && fieldMatches(f.Pattern, a.Pattern)
	if f.Pattern == mq.ACLMatch {
		isWildcard := a.Pattern == mq.ACLLiteral && a.Name == "*"
		isPrefix := a.Pattern == mq.ACLPrefixed && strings.HasPrefix(f.Name, a.Name)
		named = f.Name == a.Name || isWildcard || isPrefix
	}
	sameClient := fieldMatches(f.Principal, a.Principal) && fieldMatches(f.Host, a.Host)
	sameAccess := fieldMatches(f.Operation, a.Operation) && fieldMatches(f.Permission, a.Permission)
	return named && fieldMatches(f.Resource, a.Resource) && sameClient && sameAccess
}

func fieldMatches[S ~string](wanted, value S) bool { return wanted == "" || wanted == value }
