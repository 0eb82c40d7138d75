package console

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/zk"
)

// The znode view shows one znode's data, Stat, ACL and children. It hides the cluster's own credentials, with which a
// viewer could get more rights than the console gives.

const znodeBytesMax = 64 << 10

type znode struct {
	Data     *blob       `json:"data"`
	Withheld string      `json:"withheld,omitempty"` // why there is no Data
	Stat     [][2]string `json:"stat,omitempty"`
	ACL      [][3]string `json:"acl,omitempty"` // scheme, id, permissions
	Children []string    `json:"children,omitempty"`
	Count    int         `json:"count"` // of the children that pass the filter
}

func (be *backend) znode(ctx context.Context, query url.Values) (any, error) {
	client, err := be.zookeeper.get(ctx)
	if err != nil {
		return nil, err
	}

	path := cmp.Or(query.Get("name"), "/")
	var out znode
	data, stat, err := client.Get(ctx, path)
	switch {
	case client.Err() != nil: // the session has ended
		be.zookeeper.discard()
		return nil, client.Err()
	case errors.Is(err, zk.ErrNoAuth):
		out.Withheld = "The ACL does not let the console read this znode or list its children."
		stat, err = client.Exists(ctx, path) // older servers give the Stat to any client
		if errors.Is(err, zk.ErrNoAuth) {
			return out, nil
		}
	case err != nil:
		return nil, err
	default:
		out.setData(path, data)
		out.Children, _, err = client.Children(ctx, path)
	}
	if err != nil {
		return nil, err
	}

	filter := strings.ToLower(query.Get("filter"))
	out.Children = slices.DeleteFunc(out.Children, func(name string) bool { return !strings.Contains(strings.ToLower(name), filter) })
	slices.Sort(out.Children)
	out.Count = len(out.Children)
	out.Children = firstN(out.Children, listMax)
	out.Stat = statFields(stat)

	acl, _, err := client.ACL(ctx, path)
	if err != nil && !errors.Is(err, zk.ErrNoAuth) {
		return nil, err
	}

	for _, entry := range acl {
		out.ACL = append(out.ACL, [3]string{entry.ID.Scheme, publicID(entry.ID), entry.Perms.String()})
	}
	return out, nil
}

func (z *znode) setData(path string, data []byte) {
	if len(data) > 0 && holdsCredentials(path) {
		z.Withheld = "Hidden: the cluster keeps credentials here."
		return
	}
	z.Data = newBlob(data, znodeBytesMax)
}

func statFields(s zk.Stat) [][2]string {
	return [][2]string{
		{"czxid", hexID(s.Czxid)},
		{"ctime", fmt.Sprint(s.Ctime)},
		{"mzxid", hexID(s.Mzxid)},
		{"mtime", fmt.Sprint(s.Mtime)},
		{"pzxid", hexID(s.Pzxid)},
		{"version", fmt.Sprint(s.Version)},
		{"cversion", fmt.Sprint(s.Cversion)},
		{"aversion", fmt.Sprint(s.Aversion)},
		{"ephemeralOwner", hexID(s.EphemeralOwner)},
		{"dataLength", fmt.Sprint(s.DataLength)},
		{"numChildren", fmt.Sprint(s.NumChildren)},
	}
}

// credentialPaths are where brokers keep SCRAM hashes and the secret for their salts, the passwords among their
// dynamic settings, and delegation tokens.
var credentialPaths = []string{"/config/users/", "/config/brokers/", "/delegation_token/"}

// holdsCredentials reports whether a znode is one of credentialPaths or below it, under any chroot.
func holdsCredentials(path string) bool {
	return slices.ContainsFunc(credentialPaths, func(root string) bool { return strings.Contains(path+"/", root) })
}

// publicID returns an ACL's id in a form that is safe to show. It hides the hash of a digest, and the whole id of a
// scheme that may hold secrets.
func publicID(id zk.ID) string {
	switch id.Scheme {
	case "world", "ip", "sasl", "x509":
		return id.ID
	case "digest":
		user, _, _ := strings.Cut(id.ID, ":")
		return user + ":(hidden)"
	}
	return "(hidden)"
}

// getChildren reads children of one znode. A deleted child has no data. A child that the client may not read makes the
// whole call fail.
func getChildren(ctx context.Context, client *zk.Client, parent string, children []string) (all []zk.OpResult, _ error) {
	for some := range slices.Chunk(children, 100) {
		var reads []zk.Op
		for _, child := range some {
			reads = append(reads, zk.GetOp(parent+"/"+child))
		}
		results, err := client.MultiRead(ctx, reads...)
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(results, func(r zk.OpResult) bool { return errors.Is(r.Err, zk.ErrNoAuth) }) {
			return nil, zk.ErrNoAuth
		}
		all = append(all, results...)
	}
	return all, nil
}
