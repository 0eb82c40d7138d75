package console

import (
	"context"
	"errors"
	"net/http"
	"net/url"

	"github.com/vivarium-go/vivarium/internal/mqtt/sessionadmin"
	"github.com/vivarium-go/vivarium/zk"
)

// This file lists and deletes the sessions that MQTT gateways store in ZooKeeper.
//
// Gateways with the same mqtt.Config.Name share their sessions, under the znode /NAME. The console guesses those names
// from the cluster's topics, so a name may have no znode.

// mqttSessionsMax bounds the stored sessions on the page. It is below listMax, since each may take a megabyte to read.
const mqttSessionsMax = 100

// mqttSession is a stored session of the gateways with one name.
type mqttSession struct {
	Name string `json:"name"`
	sessionadmin.Session
}

type mqttSessions struct {
	Sessions []mqttSession `json:"sessions,omitempty"`
	More     int           `json:"more"` // at most so many others pass the filter
}

// eachMQTTStore calls do for the sessions of each name under which gateways have run.
func (be *backend) eachMQTTStore(ctx context.Context, do func(sessionadmin.Store) error) error {
	client, err := be.zookeeper.get(ctx)
	if err != nil {
		return err
	}
	for _, name := range be.mqttNames() {
		switch err := do(sessionadmin.Store{Client: client, Name: name}); {
		case client.Err() != nil: // the console's own ZooKeeper session has ended
			be.zookeeper.discard()
			return client.Err()
		case errors.Is(err, zk.ErrNoAuth):
			return statusError(http.StatusForbidden, "the ACL of /%s denies the console access to the sessions: it needs the gateways' login at ZooKeeper", name)
		case err != nil && !errors.Is(err, zk.ErrNoNode):
			return err
		}
	}
	return nil
}

func (be *backend) mqttSessions(ctx context.Context, query url.Values) (any, error) {
	var out mqttSessions
	err := be.eachMQTTStore(ctx, func(store sessionadmin.Store) error {
		sessions, more, err := store.List(ctx, sessionadmin.Selection{Prefix: query.Get("filter")}, mqttSessionsMax-len(out.Sessions))
		for _, s := range sessions {
			out.Sessions = append(out.Sessions, mqttSession{store.Name, s})
		}
		out.More += more
		return err
	})
	return out, err
}

// serveDeleteMQTTSessions deletes the session with a name and an id, or all whose ids have a prefix.
func (be *backend) serveDeleteMQTTSessions(w http.ResponseWriter, r *http.Request) error {
	if !be.cfg.AllowWrites {
		return statusError(http.StatusForbidden, "this console is read-only")
	}
	var in struct{ Name, ID, Prefix string }
	if err := readBody(w, r, &in); err != nil {
		return err
	}
	if in.ID == "" && in.Prefix == "" {
		return statusError(http.StatusBadRequest, "the client id, or its beginning, is missing")
	}

	ctx, cancel := context.WithTimeout(be.ctx, actionTimeout)
	defer cancel()
	var out struct {
		Deleted int `json:"deleted"`
		Kept    int `json:"kept"` // because their clients are connected
	}
	err := be.eachMQTTStore(ctx, func(store sessionadmin.Store) error {
		if in.Name != "" && in.Name != store.Name {
			return nil
		}
		deleted, kept, err := store.Delete(ctx, sessionadmin.Selection{ID: in.ID, Prefix: in.Prefix})
		out.Deleted += deleted
		out.Kept += kept
		return err
	})
	if err != nil {
		return err
	}
	replyJSON(w, out)
	return nil
}
