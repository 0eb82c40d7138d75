package authz

import (
	"context"
	"fmt"
	"log/slog"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/api/apimsg"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// Authorizer is a broker's configuration for access decisions. It makes an Access for each request.
type Authorizer struct {
	Policy acl.Authorizer
	// AutoCreates reports whether Metadata requests create topics.
	AutoCreates bool
	// Metadata has the newest ACLs and topics.
	Metadata interface{ Image() *metadata.Image }
	// Shares has the settings of share groups.
	Shares interface {
		ShareSettings(group string) *share.Settings
	}
	// Logger logs denials.
	Logger *slog.Logger
}

// Access decides what the client of one request may do, by the ACLs as of the request's arrival or the last Renew.
//
// A nil Access allows everything: the methods whose names begin with Can, Need or Narrow accept it, and so do Renew and
// ScreenQueue.
type Access struct {
	cfg     *Authorizer
	client  acl.Client
	key     kmsg.Key // the request's API key and version
	version int16
	img     *metadata.Image
	// amendments change the handler's response before it is sent.
	amendments []func(kmsg.Response)
}

// Access returns a client's access for one request, or nil for a super user.
func (z *Authorizer) Access(client acl.Client, key kmsg.Key, version int16) *Access {
	if slices.Contains(z.Policy.SuperUsers, client.Principal) {
		return nil
	}
	return &Access{cfg: z, client: client, key: key, version: version, img: z.Metadata.Image()}
}

// Image returns the metadata by which the access decides.
func (a *Access) Image() *metadata.Image { return a.img }

// Renew switches to the newest image, and reports whether that differs. A request that has waited for records calls it
// before it reads: an ACL may have changed, or the topic may now hold dead letters that the client must not see.
func (a *Access) Renew() bool {
	if a == nil {
		return false
	}
	before := a.img
	a.img = a.cfg.Metadata.Image()
	return a.img != before
}

// Can reports whether the client may do something. Unlike Need it logs nothing, so it suits filters and alternatives.
func (a *Access) Can(op acl.Operation, t acl.Type, name string) bool {
	switch {
	case a == nil:
		return true
	case a.IsBarred(op, t, name): // private to gateways, whatever wildcard ACLs grant
		return false
	case t == acl.Topic:
		return a.canTopic(op, name)
	}
	return a.grants(a.img.ACLs.Judge(a.client, op, t, name))
}

// grants reports whether a verdict of the ACLs lets the client go on. It is false while the broker cannot read all
// ACLs.
func (a *Access) grants(v acl.Verdict) bool {
	openByDefault := v == acl.NoACL && a.cfg.Policy.AllowEveryoneIfNoACLFound
	return !a.img.ACLsHidden && (v == acl.Allowed || openByDefault)
}

// Need returns None if the client may do something. Otherwise it logs the denial and returns its error code.
func (a *Access) Need(op acl.Operation, t acl.Type, name string) kerr.Code {
	if a.Can(op, t, name) {
		return kerr.None
	}
	level := slog.LevelInfo
	if op == acl.ClusterAction { // the client is most likely a broker, whose replication then stalls
		level = slog.LevelWarn
	}
	a.cfg.Logger.Log(context.Background(), level, "access denied",
		"principal", fmt.Sprintf("%.300s", a.client.Principal), "host", a.client.Host,
		"operation", acl.Operations[op], "resource", fmt.Sprintf("%s:%.300s", acl.Types[t], name), "request", a.key.Name())
	switch t {
	case acl.Topic:
		return kerr.TopicAuthorizationFailed
	case acl.Group:
		return kerr.GroupAuthorizationFailed
	case acl.Txn:
		return kerr.TransactionalIDAuthorizationFailed
	}
	return kerr.ClusterAuthorizationFailed
}

// CanCluster is Can for the cluster.
func (a *Access) CanCluster(op acl.Operation) bool { return a.Can(op, acl.Cluster, acl.ClusterName) }

func (a *Access) needCluster(op acl.Operation) kerr.Code {
	return a.Need(op, acl.Cluster, acl.ClusterName)
}

// NeedTopicID is Need for a topic that is named by its id.
func (a *Access) NeedTopicID(op acl.Operation, id [16]byte) kerr.Code {
	if a == nil {
		return kerr.None
	}
	return a.needTopic(op, "", id, alwaysByID)
}

// alwaysByID is needTopic's idsFrom for a topic that is named by id in any version.
const alwaysByID = 0

// needTopic is Need for a topic in a request. The request identifies the topic by name in versions below idsFrom, and
// otherwise by id. needTopic refuses an unknown id itself, because the handler might know the id by the time it runs.
func (a *Access) needTopic(op acl.Operation, name string, id [16]byte, idsFrom int16) kerr.Code {
	if a.version >= idsFrom {
		if name = apimsg.TopicName(a.img, id); name == "" {
			return kerr.UnknownTopicID
		}
	}
	return a.Need(op, acl.Topic, name)
}

func (a *Access) canDescribe(topic string) bool { return a.Can(acl.Describe, acl.Topic, topic) }

// Narrow reduces the authorized operations in a response (KIP-430) to the client's. It leaves a negative value, which
// means that the client has not asked for them.
func (a *Access) Narrow(operations *int32, t acl.Type, name string) {
	for op := acl.Read; *operations > 0 && int(op) < len(acl.Operations); op++ {
		if *operations&(1<<op) != 0 && !a.Can(op, t, name) {
			*operations &^= 1 << op
		}
	}
}
