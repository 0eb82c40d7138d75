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

// aclZnodes is the aclStore in ZooKeeper, which needs neither a broker nor a Kafka ACL. Its methods ignore their
// context, because each znode gets a step of the call.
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

var hump = regexp.MustCompile(`([a-z])([A-Z])`)

func upperCase(name string) string { return strings.ToUpper(hump.ReplaceAllString(name, "${1}_$2")) }

// on returns the entry as an ACL of a's resource.
func (e aclEntry) on(a mq.ACL) mq.ACL {
	a.Principal, a.Host, a.Operation, a.Permission = e.Principal, e.Host, mq.ACLOperation(upperCase(e.Operation)), mq.ACLPermission(upperCase(e.Permission))
	return a
}

// A broker keeps its latest changes to a long list in a journal below aclJournals, while the list has an entry of
// aclJournalMark. Package mq/internal/cluster/acl has the format.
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
	found, err := z.c.zookeeper.MultiRead(z.c.step(), zk.GetOp(path), zk.GetOp(journal)) // from one state of the tree
	if err != nil {
		return nil, err
	}

	*v = (aclZnode{})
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
		return nil, nil // it does not count, and the brokers too go by the list alone
	}
	v.ACLs = entries
	return []zk.Op{zk.DeleteOp(journal, found[1].Stat.Version)}, nil
}

// replayed applies the lines of a journal to a list of ACLs. It returns false if the journal is empty or damaged, or
// belongs to another list.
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
	news := changeNotification{"/kafka-acl-changes/acl_changes_", []byte(string(a.Resource) + ":" + a.Name)}
	if a.Pattern == mq.ACLPrefixed {
		news = changeNotification{"/kafka-acl-extended-changes/acl_changes_", jsonOf(map[string]any{"version": 1, "resourceType": a.Resource, "name": a.Name, "patternType": a.Pattern})}
	}
	path := aclRoots[a.Pattern] + "/" + camelCase(a.Resource) + "/" + a.Name
	return updateZnode(z.c, path, news, func(v *aclZnode) (bool, []zk.Op, error) {
		fold, err := z.replay(path, v)
		v.Version, v.ACLs = 1, slices.DeleteFunc(v.ACLs, func(e aclEntry) bool { return e.on(a) == a })
		if present {
			v.ACLs = append(v.ACLs, aclEntry{a.Principal, camelCase(a.Permission), camelCase(a.Operation), a.Host})
		}
		return len(v.ACLs) > 0, fold, err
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
				a := e.on(mq.ACL{Resource: mq.ACLResource(upperCase(kind)), Name: name, Pattern: pattern})
				if slices.ContainsFunc(filters, func(f mq.ACLFilter) bool { return selects(f, a) }) {
					found = append(found, a)
				}
			}
			below, err := z.c.children(paths[0])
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

func selects(f mq.ACLFilter, a mq.ACL) bool {
	named := fits(f.Name, a.Name) && fits(f.Pattern, a.Pattern)
	if f.Pattern == mq.ACLMatch {
		isWildcard := a.Pattern == mq.ACLLiteral && a.Name == "*"
		isPrefix := a.Pattern == mq.ACLPrefixed && strings.HasPrefix(f.Name, a.Name)
		named = f.Name == a.Name || isWildcard || isPrefix
	}
	return named && fits(f.Resource, a.Resource) && fits(f.Principal, a.Principal) && fits(f.Host, a.Host) && fits(f.Operation, a.Operation) && fits(f.Permission, a.Permission)
}

func fits[S ~string](wanted, value S) bool { return wanted == "" || wanted == value }
