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

// replay applies to v the journal of the znode at path, if there is one, and returns the operation that deletes it.
func (z aclZnodes) replay(path string, v *aclZnode) ([]zk.Op, error) {
	if !slices.ContainsFunc(v.ACLs, func(e aclEntry) bool { return e.Principal == aclJournalMark }) {
		return nil, nil
	}
	journal := aclJournals + url.PathEscape(path)
	found, err := z.c.zookeeper.MultiRead(z.c.stepContext(), zk.GetOp(path), zk.GetOp(journal)) // from one state of the tree
	if err != nil {
		return nil, err
	}

	*v = aclZnode{}
	if len(found[0].Data) > 0 {
		err = json.Unmarshal(found[0].Data, v)
	}

	for _, r := range found {
		if !errors.Is(r.Err, zk.ErrNoNode) {
			err = cmp.Or(err, r.Err)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("znode %s or its journal: %w", path, err)
	}

	entries, ok := replayed(v.ACLs, found[1].Data)
	if !ok {
		return nil, nil // the brokers ignore such a journal too
	}
	v.ACLs = entries
	return []zk.Op{zk.DeleteOp(journal, found[1].Stat.Version)}, nil
}

// replayed applies a journal to a list of ACLs. Each line is + or -, followed by the entry to add or remove as JSON.
// The first line must name the list's journal mark. The result is false if the journal is empty or damaged, or belongs
// to another list.
func replayed(list []aclEntry, journal []byte) (_ []aclEntry, marked bool) {
	list = slices.Clone(list)
	for line := range bytes.Lines(journal) {
		var e aclEntry
		lacksSign := line[0] != '+' && line[0] != '-'
		if json.Unmarshal(line[1:], &e) != nil || lacksSign || line[len(line)-1] != '\n' {
			return nil, false
		}
		if marked = marked || (e.Principal == aclJournalMark && slices.Contains(list, e)); !marked {
			return nil, false
		}
		list = slices.DeleteFunc(list, func(other aclEntry) bool { return other == e })
		if line[0] == '+' {
			list = append(list, e)
		}
	}
	return list, marked
}

// put adds or removes one ACL.
func (z aclZnodes) put(a mq.ACL, present bool) error {
	notification := changeNotification{"/kafka-acl-changes/acl_changes_", []byte(string(a.Resource) + ":" + a.Name)}
	if a.Pattern == mq.ACLPrefixed {
		notification = changeNotification{"/kafka-acl-extended-changes/acl_changes_", jsonOf(map[string]any{"version": 1, "resourceType": a.Resource, "name": a.Name, "patternType": a.Pattern})}
	}

	path := aclRoots[a.Pattern] + "/" + camelCase(a.Resource) + "/" + a.Name
	return updateZnode(z.c, path, notification, func(v *aclZnode) (bool, []zk.Op, error) {
		deleteJournal, err := z.replay(path, v)
		v.Version = 1
		v.ACLs = slices.DeleteFunc(v.ACLs, func(e aclEntry) bool { return e.toACL(a) == a })
		if present {
			v.ACLs = append(v.ACLs, aclEntry{a.Principal, camelCase(a.Permission), camelCase(a.Operation), a.Host})
		}
		return len(v.ACLs) > 0, deleteJournal, err
	})
}

func (z aclZnodes) CreateACLs(_ context.Context, all ...mq.ACL) error {
	for _, a := range slices.Backward(all) { // denials first, so that no intermediate state allows more than the final one
		if err := z.put(a, true); err != nil {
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
	slices.SortFunc(found, func(a, b mq.ACL) int { return strings.Compare(string(a.Permission), string(b.Permission)) }) // denials last
	for i, a := range found {
		if err := z.put(a, false); err != nil {
			return found[:i], err
		}
	}
	return found, err
}

func (z aclZnodes) find(filters ...mq.ACLFilter) (found []mq.ACL, _ error) {
	for pattern, root := range aclRoots {
		for paths := []string{root}; len(paths) > 0; paths = paths[1:] { // a name with slashes lies deeper
			var v aclZnode
			if _, err := z.c.readZnode(paths[0], &v); err != nil {
				return nil, err
			}
			if _, err := z.replay(paths[0], &v); err != nil {
				return nil, err
			}
			kind, name, _ := strings.Cut(strings.TrimPrefix(paths[0], root+"/"), "/")
			for _, e := range v.ACLs {
				a := e.toACL(mq.ACL{Resource: mq.ACLResource(upperCase(kind)), Name: name, Pattern: pattern})
				if slices.ContainsFunc(filters, func(f mq.ACLFilter) bool { return filterMatches(f, a) }) {
					found = append(found, a)
				}
			}
			below, err := z.c.znodeChildren(paths[0])
			if err != nil {
				return nil, err
			}
			for _, child := range below {
				paths = append(paths, paths[0]+"/"+child)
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
