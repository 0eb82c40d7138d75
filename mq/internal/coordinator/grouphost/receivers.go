package grouphost

import (
	"context"
	"hash/maphash"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/metadata"
	"github.com/vivarium-go/vivarium/mq/internal/contract/backend"
	"github.com/vivarium-go/vivarium/mq/internal/coordinator/locate"
	"github.com/vivarium-go/vivarium/mq/internal/core/classicgroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/consumergroup"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
)

// Each receiver of a queue brings its own configuration, and during a deployment old and new receivers disagree. The
// queue must then satisfy all of them. So the coordinator keeps a registry of their configurations in the group's
// configuration, from which the partitions' leaders read the combined settings.
//  1. After a heartbeat, Agree locks the group and computes the new registry (planRegistry).
//  2. If the registry has changed, Agree waits for the newest configuration, computes it again, and writes it.
//  3. Agree returns the combined settings. If the group is stable it adds a stamp, a hash of what they depend on.
//  4. While the stamp stays valid, the receiver needs only Renew, which is cheaper than a heartbeat.

// groupLocks lets one update of a group's registry, or of its redriven offsets, run at a time. Groups share the locks
// by the hash of their names. A lock is a channel, so that a request can give up waiting.
type groupLocks [64]chan struct{}

func newGroupLocks() (t groupLocks) {
	for i := range t {
		t[i] = make(chan struct{}, 1)
	}
	return t
}

// ShareSettings implements backend.ShareMembers.
func (g *Host) ShareSettings(name string) *share.Settings {
	return g.cfg.Broker.ShareSettings(g.cfg.Image(), name)
}

// Agree implements backend.ShareMembers.
func (g *Host) Agree(ctx context.Context, name, member string, own *share.ReceiverConfig) (a share.Agreement, out backend.Outcome) {
	ctx, cancel := context.WithTimeout(ctx, locate.WaitMax)
	defer cancel()
	lock := g.groupLocks[classicgroup.PartitionFor(name, int32(len(g.groupLocks)))]
	select {
	case lock <- struct{}{}:
		out = g.updateRegistry(ctx, name, member, own)
		<-lock
	case <-ctx.Done():
		out.Code = kerr.CoordinatorNotAvailable
	}

	img := g.cfg.Image()
	set := g.cfg.Broker.ShareSettings(img, name)
	if own == nil || (!own.Declares && set.Honors(own)) { // the rest of the update can wait for the next heartbeat
		out = backend.Outcome{}
	}
	if own == nil {
		return a, out
	}

	a.Limits = own.Limits
	if set.Registry != nil {
		a = set.Registry.Agreement(own.Topic, set.PlainConfig(), set.DeadLetters)
	}
	a.Levels, a.KeepsFinished = levelsOf(img, own.Topic)
	a.Now, a.Unset = g.cfg.Broker.Clock.Now(), img.GroupConfig(name)[share.KeyReset] == "" || (a.Plain && set.BelowLimits(a.Limits))
	g.withGroups(name, func(groups *consumergroup.Groups, now int64) {
		epoch, steady := groups.SteadyShare(name, member, img)
		if steady && set.RegistrySettled(share.Membership(groups.ShareMembership(now, name, member))) {
			a.Stamp = stampOf(img, name, own.Topic, epoch)
		}
	})
	return a, out
}

// levelsOf returns how many priorities of a queue have a topic, and whether any of those topics keeps finished
// messages.
func levelsOf(img *metadata.Image, topic string) (levels int, keepsFinished bool) {
	name := append(make([]byte, 0, 300), topic...)
	for level := range share.PrioritiesMax {
		if level > 0 {
			name = share.AppendLevel(name[:len(topic)], level)
		}
		if t := img.Topics.Get(string(name)); t != nil {
			levels, keepsFinished = level+1, keepsFinished || !share.DeletesFinished(t.Config)
		}
	}
	return levels, keepsFinished
}

var stampSeed = maphash.MakeSeed()

// stampOf returns the Stamp of a share.Agreement. epoch is that of the group, which changes with its members.
func stampOf(img *metadata.Image, group, topic string, epoch int32) uint64 {
	stamp := struct {
		config                         int64
		epoch                          int32
		levels                         int
		keepsFinished, receiverConfigs bool
	}{config: img.GroupVersion(group), epoch: epoch, receiverConfigs: img.ReceiverConfigs()}
	stamp.levels, stamp.keepsFinished = levelsOf(img, topic)
	return maphash.Comparable(stampSeed, stamp) | 1
}

// Renew implements backend.ShareMembers.
func (g *Host) Renew(n share.Renewal) (granted bool) {
	img := g.cfg.Image()
	g.withGroups(n.Group, func(groups *consumergroup.Groups, now int64) {
		granted = groups.RenewShare(now, n.Group, n.Member, img, n.Stamp, func(epoch int32) uint64 { return stampOf(img, n.Group, n.Topic, epoch) })
	})
	return granted
}

// registryChange is the result of a heartbeat for a group's configuration.
type registryChange struct {
	before   *share.Settings
	registry *share.Registry
	keys     share.ReceiverConfig   // the filter and guarantees for members that send no configuration
	lapsed   []share.ReceiverConfig // the configurations whose messages no longer wait for a receiver
	changes  map[string]*string     // empty if there is nothing to write
}

// planRegistry computes the changes of the group's configuration that a heartbeat calls for, and writes nothing. own is
// the member's receiver configuration, or nil if the member sends none or leaves.
func (g *Host) planRegistry(name, member string, own *share.ReceiverConfig) (c registryChange, code kerr.Code) {
	img := g.cfg.Image()
	if c.before = g.cfg.Broker.ShareSettings(img, name); !img.ReceiverConfigs() || (own == nil && c.before.Registry == nil) {
		return c, kerr.None
	}
	code = g.withGroups(name, func(groups *consumergroup.Groups, now int64) {
		a := groups.ShareMembership(now, name, member)
		a.Since = groups.Date(a.Since) // other coordinators read the registry, so its times are dates
		c.registry, c.keys, c.lapsed = c.before.UpdateRegistry(groups.Date(now), own, share.Membership(a))
	})
	if code != kerr.None {
		return c, code
	}

	c.registry.Cluster = img.ClusterID
	want := c.keys.GroupSettings()
	has := c.before.PlainConfig()
	c.changes = map[string]*string{}
	for key, value := range has.GroupSettings() {
		if want[key] != value {
			c.changes[key] = new(want[key])
		}
	}

	declared := share.DeclaredTopics(img.GroupConfig(name), img.ClusterID)
	if own != nil { // a full registry does not list it
		declared += "," + own.Topic
	}
	topics := c.registry.TopicsWith(declared, func(topic string) bool { return img.Topics.Get(topic) != nil })
	for key, value := range map[string]string{share.KeyReceivers: share.JSON(c.registry), share.KeyTopics: topics} {
		if img.GroupConfig(name)[key] != value {
			c.changes[key] = &value
		}
	}
	return c, kerr.None
}

// updateRegistry brings a group's registry up to date with its members. The caller holds the group's lock.
func (g *Host) updateRegistry(ctx context.Context, name, member string, own *share.ReceiverConfig) backend.Outcome {
	c, code := g.planRegistry(name, member, own)
	if len(c.changes) > 0 { // the image may lack what another broker has written
		g.cfg.Configs.AwaitGroupConfig(ctx, name)
		c, code = g.planRegistry(name, member, own)
	}
	if len(c.changes) == 0 {
		return backend.Outcome{Code: code}
	}
	out := g.cfg.Configs.AlterConfig(ctx, backend.Resource{Type: kmsg.ConfigResourceTypeGroupConfig, Name: name}, c.changes, false, false)
	switch out.Code {
	case kerr.None:
		g.logRegistry(name, &c)
	case kerr.PolicyViolation, kerr.InvalidConfig:
	default:
		out.Code = kerr.CoordinatorNotAvailable
	}
	return out
}

func (g *Host) logRegistry(name string, c *registryChange) {
	log := g.cfg.Broker.Logger.With("queue", name)
	before := c.before.Registry
	if before == nil {
		before = &share.Registry{}
	}
	for _, topic := range c.registry.Topics() {
		switch was, is := before.Agreement(topic, c.before.PlainConfig(), "").Differences, c.registry.Agreement(topic, c.keys, "").Differences; {
		case is == was:
		case is == "":
			log.Info("the receivers of a queue agree again", "topic", topic)
		default:
			log.Warn("the receivers of a queue disagree, and the queue satisfies all of them", "topic", topic, "about", is)
		}
	}

	for _, l := range c.registry.ReceiverConfigs {
		filter, _ := l.Filter.Text()
		// Away starts at 1 ms when the last receiver with this configuration has left.
		if l.Away == 1 && c.before.Honors(&l.ReceiverConfig) {
			log.Info("messages wait for a receiver that has left", "topic", l.Topic, "filter", filter, "grace", time.Duration(c.before.Grace)*time.Millisecond)
		}
	}
	for _, w := range c.lapsed {
		filter, _ := w.Filter.Text()
		log.Warn("the filter of a queue narrows: messages that only this filter matches are passed over from now on", "topic", w.Topic, "filter", filter)
	}
	if keys := c.before.PlainConfig(); before.Plain && !c.keys.SameSelection(&keys) {
		log.Warn("settings of a queue that no running member has asked for are replaced by those of its receivers", "were", keys.GroupSettings())
	}
}
