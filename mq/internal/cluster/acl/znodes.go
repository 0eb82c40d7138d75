package acl

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
)

// Path is the znode with the resource's entries. A name with slashes lies deeper, below znodes that may be empty.
func (r Resource) Path() string {
	root := zklayout.LiteralACLsPath
	if r.Pattern == Prefixed {
		root = zklayout.PrefixedACLsPath
	}
	return root + "/" + Types[r.Type] + "/" + r.Name
}

// JournalPath is the znode that holds the latest changes to a long list, until they are merged into the znode at Path.
func (r Resource) JournalPath() string {
	return zklayout.ACLJournalsPath + "/" + url.PathEscape(r.Path())
}

// ParseJournalPath returns the resource of a journal, or false if the path is not a journal's.
func ParseJournalPath(path string) (Resource, bool) {
	resourcePath, _ := url.PathUnescape(strings.TrimPrefix(path, zklayout.ACLJournalsPath+"/"))
	r, ok := ParsePath(resourcePath)
	return r, ok && r.JournalPath() == path
}

// Parents returns the parents of the resources' znodes, and of Kafka's change notifications.
func Parents() []string {
	all := []string{zklayout.LiteralACLChangesPath, zklayout.PrefixedACLChangesPath}
	for _, t := range Types[Topic:] { // all types but Unknown and Any
		all = append(all, zklayout.LiteralACLsPath+"/"+t, zklayout.PrefixedACLsPath+"/"+t)
	}
	return all
}

// ParsePath returns the resource of a znode, or false if the path belongs to no resource.
func ParsePath(path string) (Resource, bool) {
	r := Resource{Pattern: Literal}
	rest, ok := strings.CutPrefix(path, zklayout.LiteralACLsPath+"/")
	if !ok {
		r.Pattern = Prefixed
		rest, ok = strings.CutPrefix(path, zklayout.PrefixedACLsPath+"/")
	}
	kind, name, _ := strings.Cut(rest, "/")
	r.Type = Type(slices.Index(Types, kind))
	r.Name = name
	return r, ok && name != "" && Types.isSpecific(int8(r.Type))
}

// Announcement returns the prefix and the value of the sequential znode that tells Apache's authorizers of a change.
func (r Resource) Announcement() (prefix string, data []byte) {
	const name = "/acl_changes_"
	if r.Pattern == Literal {
		return zklayout.LiteralACLChangesPath + name, []byte(Types.Upper(int8(r.Type)) + ":" + r.Name)
	}
	data, _ = json.Marshal(map[string]any{"version": 1, "resourceType": Types.Upper(int8(r.Type)), "name": r.Name, "patternType": "PREFIXED"})
	return zklayout.PrefixedACLChangesPath + name, data
}

type listJSON struct {
	Version int         `json:"version"`
	ACLs    []entryJSON `json:"acls"`
}

type entryJSON struct {
	Principal  string `json:"principal"`
	Permission string `json:"permissionType"`
	Operation  string `json:"operation"`
	Host       string `json:"host"`
}

// Encode returns the value of a resource's znode; nil without entries.
func Encode(entries []Entry) []byte {
	if len(entries) == 0 {
		return nil
	}
	v := listJSON{Version: 1}
	for _, e := range entries {
		v.ACLs = append(v.ACLs, entryJSON{e.Principal, Permissions[e.Permission], Operations[e.Operation], e.Host})
	}
	data, _ := json.Marshal(v)
	return data
}

// Decode reads the value of a resource's znode. With an error it returns entries that deny everything. Ignoring an
// unreadable list could drop a denial.
func Decode(data []byte) ([]Entry, error) {
	if len(data) == 0 {
		return nil, nil
	}
	var v listJSON
	if err := json.Unmarshal(data, &v); err != nil {
		return Closed(), fmt.Errorf("ACLs: %w", err)
	}
	if v.Version != 1 {
		return Closed(), errors.New("ACLs: not of version 1")
	}
	var entries []Entry
	for i, a := range v.ACLs {
		e := Entry{a.Principal, a.Host, Operation(Operations.Code(a.Operation)), Permission(Permissions.Code(a.Permission))}
		if err := e.check(); err != nil {
			return Closed(), fmt.Errorf("ACL %d: %w", i+1, err)
		}
		entries = append(entries, e)
	}
	return entries, nil
}
