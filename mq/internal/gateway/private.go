package gateway

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/loglimit"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/acl"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
	"github.com/vivarium-go/vivarium/zk"
)

const (
	// loginsDir has a znode for each gateway's login that relies on wildcards, named by its query-escaped principal.
	loginsDir = "logins"
	// notedDir has an ephemeral znode for each gateway that has brought loginsDir up to date for its own login.
	notedDir = "noted"
)

// ErrBarred is returned when the private topics have been closed without the wildcard of this gateway's login.
var ErrBarred = errors.New("the gateways' private topics are excluded from this login's wildcard ACL: " +
	"wait for a running gateway to admit it, make it a super user, or name the topics in its ACLs")

// PrivateTopics keeps ordinary users out of the topics and groups that only gateways use. A user with a wildcard ACL
// could otherwise reach them. The topic config acl.KeyPrivate, "the setting", closes them: the brokers then ignore
// wildcards for these resources, except for the principals that the setting lists.
//
// A gateway's own login may rely on a wildcard, and must not be locked out:
//
//  1. Each gateway asks a broker whether its login does (describeLogin).
//  2. If so, it notes its principal in loginsDir. In either case it then registers in notedDir (noteLogin).
//  3. Any gateway with access copies loginsDir into the setting (updateSetting). The setting is first created when all
//     running gateways are in notedDir.
//
// Set the exported fields. The methods must not be called concurrently.
type PrivateTopics struct {
	Name     string // the gateway's name, with which the names of its private topics begin
	Protocol string // for log messages
	// ID is the name of this gateway's znode in GatewaysDir, which lists the running gateways.
	ID, GatewaysDir string
	Kafka           *mq.Client
	Znodes          *Znodes
	Log             *slog.Logger

	notedLogin ownLogin // zero until noteLogin has succeeded
}

// ownLogin is what a broker says of the gateway's login: see wire.GatewayTag.
type ownLogin struct {
	principal string // empty if the brokers cannot close the topics
	wildcard  bool   // the login reaches the topics only by a wildcard, a prefix or the lack of an ACL
	barred    bool   // the setting exists, and does not exempt this login's wildcard
}

// lacksExemption reports whether the login needs a znode in loginsDir, and is not among its children.
func (l ownLogin) lacksExemption(exempt []string) bool {
	return l.wildcard && !slices.Contains(exempt, url.QueryEscape(l.principal))
}

// HasAuthorizer reports whether Protect has found brokers that can close the topics.
func (p *PrivateTopics) HasAuthorizer() bool { return p.notedLogin.principal != "" }

// Protect records this gateway's login in loginsDir if the login relies on a wildcard. It copies all recorded logins
// into the topic config acl.KeyPrivate, which exempts them. The gateway calls it before serving, and then periodically.
func (p *PrivateTopics) Protect(ctx context.Context) error {
	login, err := p.describeLogin(ctx)
	if err != nil || login.principal == "" {
		return err
	}

	exempt, err := p.Znodes.Children(ctx, loginsDir)
	if Ignore(err, zk.ErrNoNode) != nil {
		return err
	}
	if login != p.notedLogin || login.lacksExemption(exempt) {
		if err := p.noteLogin(ctx, login); err != nil {
			return err
		}
		p.notedLogin = login
	}
	if login.barred {
		return ErrBarred
	}
	return p.updateSetting(ctx)
}

// describeLogin asks the first broker that responds. The request and its response are tagged fields of Metadata.
func (p *PrivateTopics) describeLogin(ctx context.Context) (ownLogin, error) {
	cluster, err := p.Kafka.Cluster(ctx)
	if err != nil {
		return ownLogin{}, err
	}

	var errs []error
	for _, broker := range cluster.Brokers {
		req := &kmsg.MetadataRequest{Version: 12, Topics: []kmsg.MetadataRequestTopic{}}
		req.UnknownTags.Set(wire.GatewayTag, []byte(p.Name))
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		resp, err := p.Kafka.RoundTrip(ctx, broker.ID, req)
		cancel()
		if err != nil {
			errs = append(errs, err)
			continue
		}

		tags := &resp.(*kmsg.MetadataResponse).UnknownTags
		return ownLogin{
			principal: string(wire.Tagged(tags, wire.GatewayTag)),
			wildcard:  wire.Tagged(tags, wire.WildcardTag) != nil,
			barred:    wire.Tagged(tags, wire.BarredTag) != nil,
		}, nil
	}
	return ownLogin{}, errors.Join(errs...)
}

// noteLogin creates or deletes the login's znode, and then tells the other gateways that it has.
func (p *PrivateTopics) noteLogin(ctx context.Context, login ownLogin) error {
	z := p.Znodes
	note := z.Path(loginsDir, url.QueryEscape(login.principal))
	change := zk.DeleteOp(note, zk.AnyVersion)
	if login.wildcard {
		change = zk.CreateOp(note, nil, zk.Persistent, z.ACL()...)
		p.warnOfWildcard(login.principal)
	}

	for _, op := range []zk.Op{
		zk.CreateOp(z.Path(loginsDir), nil, zk.Persistent, z.ACL()...),
		zk.CreateOp(z.Path(notedDir), nil, zk.Persistent, z.ACL()...),
		change,
		zk.CreateOp(z.Path(notedDir, p.ID), nil, zk.Ephemeral, z.ACL()...),
	} {
		if _, err := z.Do(ctx, op); Ignore(err, zk.ErrNodeExists, zk.ErrNoNode) != nil {
			return err
		}
	}
	return nil
}

func (p *PrivateTopics) warnOfWildcard(principal string) {
	var names []string
	for _, r := range acl.Private(p.Name) {
		names = append(names, acl.Types[r.Type]+":"+r.Name)
	}
	loglimit.IfSet(p.Log).Warn("the "+p.Protocol+" gateway's login reaches its private topics only by a wildcard or the lack of an ACL",
		"principal", principal, "cure", "make it a super user, or allow it All on these by their literal names", "resources", names)
}

// updateSetting copies loginsDir into the setting, and creates its topic if that is missing.
func (p *PrivateTopics) updateSetting(ctx context.Context) error {
	topic := p.Name + acl.RelaySuffix // the setting of this one topic closes all private resources
	entries, err := p.Kafka.DescribeTopicConfigs(ctx, topic)
	topicMissing := errors.Is(err, mq.ErrUnknownTopicOrPartition)
	if err != nil && !topicMissing {
		return err
	}
	i := slices.IndexFunc(entries, func(e mq.ConfigEntry) bool { return e.Name == acl.KeyPrivate })
	hasSetting := i >= 0
	if !hasSetting {
		if err := p.checkAllHaveNoted(ctx); err != nil {
			return err
		}
	}

	exempt, err := p.Znodes.Children(ctx, loginsDir)
	if err != nil {
		return err
	}
	if p.notedLogin.lacksExemption(exempt) {
		return errors.New("the znode of the gateway's login has just been deleted") // the setting would lock it out
	}
	wanted := acl.PrivateValue(exempt)
	if hasSetting && entries[i].Value == wanted {
		return nil
	}

	if topicMissing {
		if err := p.Znodes.CreateTopic(ctx, p.Kafka, mq.TopicSpec{Name: topic, Partitions: 1}); err != nil {
			return err
		}
	}
	if err := p.Kafka.AlterTopicConfigs(ctx, topic, mq.ConfigChange{Name: acl.KeyPrivate, Value: wanted}); err != nil {
		return err
	}
	p.Log.Info("the "+p.Protocol+" gateway has excluded its private topics from wildcard ACLs", "except", exempt)
	return nil
}

// checkAllHaveNoted returns an error unless every running gateway has its znode in notedDir.
func (p *PrivateTopics) checkAllHaveNoted(ctx context.Context) error {
	running, err := p.Znodes.Children(ctx, p.GatewaysDir)
	if err != nil {
		return err
	}
	noted, err := p.Znodes.Children(ctx, notedDir)
	if err != nil {
		return err
	}

	for _, id := range running {
		if !slices.Contains(noted, id) {
			return fmt.Errorf("they stay open until %s has noted its login", p.Znodes.Path(p.GatewaysDir, id))
		}
	}
	return nil
}
