package zk

import (
	"context"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

// ConfigPath is the znode that holds the ensemble's configuration, regardless of the client's Chroot. Only Reconfig
// changes it. A client without a Chroot can watch it like any other znode.
const ConfigPath = "/zookeeper/config"

// Reconfiguration is a change of an ensemble: either Joining and Leaving, or Members. Reconfig returns ErrBadArguments
// if both kinds are set.
type Reconfiguration struct {
	Joining []ServerSpec // servers to add or change; each needs a Client address if all members have one
	Leaving []int64      // ids of servers to remove
	Members []ServerSpec // the whole new configuration
	Version int64        // the Membership.Version that the change replaces; -1: any version
}

// Config reads the configuration of the ensemble, which needs no permission. A Watch fires at the next change, with
// ConfigPath as its path. A standalone server has an empty configuration.
func (c *Client) Config(ctx context.Context, opts ...ReadOption) (Membership, Stat, error) {
	r := c.newRequest("config", ConfigPath, jute.OpGetData)
	r.resendable = true
	for _, opt := range opts {
		if opt.w != nil {
			r.watcher = opt.w
			r.watchPath = ConfigPath
			r.watchKind = watchData
		}
	}
	r.buf = (&jute.PathWatchRequest{Path: ConfigPath, Watch: r.watcher != nil}).Append(r.buf)
	return c.membership(ctx, r)
}

// Reconfig changes the ensemble's members. It returns the new configuration once a quorum of the old configuration and
// a quorum of the new one have stored it. A server that is to become a voter must already be running and following the
// leader: start it with a configuration that lists it and the other servers.
//
// Reconfig needs write permission on ConfigPath, which only the super user has. Errors: ErrReconfigDisabled, ErrNoAuth,
// ErrBadVersion, ErrReconfigInProgress, ErrNewConfigNoQuorum (too few servers of the new configuration follow the
// leader), ErrBadArguments, ErrUnimplemented (a standalone server).
func (c *Client) Reconfig(ctx context.Context, change Reconfiguration) (Membership, Stat, error) {
	if change.Members != nil && len(change.Joining)+len(change.Leaving) > 0 {
		return Membership{}, Stat{}, badOp("reconfig", ConfigPath, "Members cannot be combined with Joining or Leaving")
	}
	q := jute.ReconfigRequest{ConfigVersion: change.Version}
	if change.Members != nil {
		lines := FormatMembers(change.Members, 0)
		q.Members = &lines
	} else {
		joining := make([]string, 0, len(change.Joining))
		leaving := make([]string, 0, len(change.Leaving))
		for _, s := range change.Joining {
			joining = append(joining, "server."+strconv.FormatInt(s.ID, 10)+"="+s.String())
		}
		for _, id := range change.Leaving {
			leaving = append(leaving, strconv.FormatInt(id, 10))
		}
		q.Joining = new(strings.Join(joining, ","))
		q.Leaving = new(strings.Join(leaving, ","))
	}
	r := c.newRequest("reconfig", ConfigPath, jute.OpReconfig)
	r.buf = q.Append(r.buf)
	return c.membership(ctx, r)
}

// membership executes a request whose response is a configuration.
func (c *Client) membership(ctx context.Context, r *request) (Membership, Stat, error) {
	r, err := c.finishFrame(r)
	if err != nil {
		return Membership{}, Stat{}, err
	}
	if err := c.do(ctx, r); err != nil {
		return Membership{}, Stat{}, err
	}

	if len(r.res.Data) == 0 { // a standalone server
		return Membership{}, r.res.Stat, nil
	}
	m, err := ParseMembership(string(r.res.Data))
	if err != nil {
		err = &OpError{Op: r.name, Path: ConfigPath, Err: err}
	}
	return m, r.res.Stat, err
}
