package broker

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/backend"
	"github.com/vivarium-go/vivarium/mq/internal/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/controller"
	"github.com/vivarium-go/vivarium/mq/internal/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/layout"
	"github.com/vivarium-go/vivarium/mq/internal/meta"
	"github.com/vivarium-go/vivarium/mq/internal/peer"
)

// imageLag is how long a change of the cluster may take to show in this broker's own image before it is answered anyway.
const imageLag = 2 * time.Second

// brokerAdmin is the broker as package api sees it where the cluster is concerned: backend.Metadata and backend.Admin.
type brokerAdmin struct {
	b *Broker

	mu sync.Mutex
	// creating are the topics that this broker is creating by itself.
	creating map[string]bool
	// missed is when the log last said that an internal topic cannot be created, by topic.
	missed map[string]time.Time
}

// Image implements backend.Metadata.
func (a *brokerAdmin) Image() *meta.Image { return a.b.image.Load() }

// Self implements backend.Metadata.
func (a *brokerAdmin) Self() int32 { return a.b.cfg.BrokerID }

// Controls implements backend.Admin.
func (a *brokerAdmin) Controls() bool {
	session := a.b.session.Load()
	return session != nil && session.ctrl.active()
}

// Forward implements backend.Admin: it asks the broker that is the controller by then, and waits until this broker's image shows what
// was changed.
func (a *brokerAdmin) Forward(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	for {
		if a.Controls() {
			return nil, backend.ErrControls
		}
		resp, err := a.forwardOnce(ctx, req)
		if err == nil || ctx.Err() != nil {
			return resp, err
		}
		var gone *noControllerError
		if !errors.As(err, &gone) {
			return nil, err
		}
		_ = retry.Sleep(ctx, zkRetryPause)
	}
}

// noControllerError says that there is no controller to ask, for the moment.
type noControllerError struct{ controller int32 }

func (e *noControllerError) Error() string {
	return fmt.Sprintf("mq: no controller to ask (the last known is %d)", e.controller)
}

// forwardClientID tells controllers of releases without envelopes not to forward a request again. This release
// ignores it.
const forwardClientID = "vivarium-forward"

// forwardOnce sends a request to the controller on a connection of its own, in an Envelope if the controller supports
// that.
func (a *brokerAdmin) forwardOnce(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	img := a.Image()
	c := img.Brokers[img.Controller]
	if c == nil || c.ID == a.b.cfg.BrokerID {
		return nil, &noControllerError{img.Controller}
	}
	conn, err := a.b.dialer.DialBroker(ctx, img, c.ID, forwardClientID, peer.ResponseBytesMax)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, conn.Close)
	sealed, sent := img.Abilities[c.ID].Envelopes, req
	if sealed {
		sent = backend.Seal(req)
	}
	resp, err := conn.Ask(sent)
	stop()
	conn.Close()
	if err != nil {
		return nil, fmt.Errorf("%w: %w", backend.ErrAnswerLost, err)
	}
	if sealed {
		if resp, err = backend.Unseal(req, resp); err != nil {
			return nil, err
		}
	}
	a.awaitChange(ctx, resp)
	return resp, nil
}

// awaitChange waits until the image shows what a forwarded request changed.
func (a *brokerAdmin) awaitChange(ctx context.Context, resp kmsg.Response) {
	switch r := resp.(type) {
	case *kmsg.CreateTopicsResponse:
		for i := range r.Topics {
			if r.Topics[i].ErrorCode == 0 {
				a.awaitTopic(ctx, r.Topics[i].Topic, true)
			}
		}
	case *kmsg.DeleteTopicsResponse:
		for i := range r.Topics {
			if r.Topics[i].ErrorCode == 0 && r.Topics[i].Topic != nil {
				a.awaitTopic(ctx, *r.Topics[i].Topic, false)
			}
		}
	}
}

// awaitTopic waits until the image has a topic with all its leaders, or has it no more.
func (a *brokerAdmin) awaitTopic(ctx context.Context, name string, there bool) {
	ctx, cancel := context.WithTimeout(ctx, imageLag)
	defer cancel()
	_ = a.b.image.await(ctx, func(img *meta.Image) bool {
		t := img.Topics[name]
		if t == nil || !there {
			return (t != nil) == there
		}
		for i := range t.Partitions {
			if t.Partitions[i].Version < 0 {
				return false
			}
		}
		return true
	})
}

// replicationFactor is the configured one, or else the default for the brokers that are alive.
func (a *brokerAdmin) replicationFactor(configured int16) int16 {
	if configured > 0 {
		return configured
	}
	return int16(max(min(brokercfg.DefaultReplicas, len(a.Image().Brokers)), 1))
}

// CreateTopic implements backend.Topics.
func (a *brokerAdmin) CreateTopic(ctx context.Context, t backend.NewTopic) backend.Outcome {
	session := a.b.session.Load()
	if session == nil {
		return backend.Outcome{Code: kerr.NotController}
	}
	spec := controller.TopicSpec{
		Name: t.Name, Partitions: int(t.Partitions), Replicas: int(t.Replicas), Assignment: t.Assignment,
		Config: t.Config, ValidateOnly: t.ValidateOnly, Internal: backend.InternalTopic(t.Name),
	}
	if t.Partitions == -1 {
		spec.Partitions = int(a.b.cfg.NumPartitions)
	}
	a.meetBrokers(ctx)
	if t.Replicas == -1 {
		spec.Replicas = int(a.replicationFactor(a.b.cfg.DefaultReplicationFactor))
	}
	out := outcome(session.ctrl.ask(ctx, func(c *controller.Controller, token uint64) { c.CreateTopic(token, spec) }))
	if out.Code == kerr.None && !t.ValidateOnly {
		a.awaitTopic(ctx, t.Name, true)
	}
	return out
}

// CreatePartitions implements backend.Topics.
func (a *brokerAdmin) CreatePartitions(ctx context.Context, topic string, total int, assignment [][]int32, validateOnly bool) backend.Outcome {
	session := a.b.session.Load()
	if session == nil {
		return backend.Outcome{Code: kerr.NotController}
	}
	a.meetBrokers(ctx)
	return outcome(session.ctrl.ask(ctx, func(c *controller.Controller, token uint64) {
		c.CreatePartitions(token, topic, total, assignment, validateOnly)
	}))
}

// DeleteTopic implements backend.Topics.
func (a *brokerAdmin) DeleteTopic(ctx context.Context, topic string, id layout.ID) backend.Outcome {
	session := a.b.session.Load()
	if session == nil {
		return backend.Outcome{Code: kerr.NotController}
	}
	out := outcome(session.ctrl.ask(ctx, func(c *controller.Controller, token uint64) { c.DeleteTopic(token, topic, id) }))
	if out.Code == kerr.None {
		a.awaitTopic(ctx, topic, false)
	}
	return out
}

// ElectLeader implements backend.Admin.
func (a *brokerAdmin) ElectLeader(ctx context.Context, topic string, partition int32, unclean bool) backend.Outcome {
	session := a.b.session.Load()
	if session == nil {
		return backend.Outcome{Code: kerr.NotController}
	}
	how := controller.Preferred
	if unclean {
		how = controller.Unclean
	}
	out := outcome(session.ctrl.ask(ctx, func(c *controller.Controller, token uint64) { c.ElectLeader(token, topic, partition, how) }))
	if out.Code == kerr.None {
		wait := imageLag
		if unclean { // the elected replica, and then the best one, may each wait for the others
			wait += 2 * a.b.cfg.ReplicaComparisonTimeout
		}
		ctx, cancel := context.WithTimeout(ctx, wait)
		defer cancel()
		_ = a.b.image.await(ctx, func(img *meta.Image) bool {
			p := img.Partition(topic, partition)
			return p == nil || img.Leader(p) >= 0 && (unclean || p.State.Leader == p.Replicas[0])
		})
	}
	return out
}

// AutoCreate implements backend.Topics.
func (a *brokerAdmin) AutoCreate(topic string) bool {
	if !a.createsByItself(topic) {
		return false
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.creating[topic] {
		return true
	}
	if len(a.creating) >= autoCreateMax {
		return false
	}
	a.creating[topic] = true
	a.b.host.wg.Go(func() {
		ctx, cancel := context.WithTimeout(a.b.ctx, ensembleTimeout)
		defer cancel()
		if code := a.ensureDefaultTopic(ctx, topic); code != kerr.None {
			a.b.cfg.Logger.Info("creating a topic by itself failed", "topic", topic, "code", int(code))
		}
		a.mu.Lock()
		delete(a.creating, topic)
		a.mu.Unlock()
	})
	return true
}

// autoCreateMax bounds the topics that are being created because clients asked about them.
const autoCreateMax = 100

// ensureTopic creates a topic through the controller, unless it exists. With 0 replicas it gets as many as suit the brokers that are alive.
func (a *brokerAdmin) ensureTopic(ctx context.Context, name string, partitions int32, replicas int16, config map[string]string) kerr.Code {
	for a.Image().Topics[name] == nil {
		if replicas == 0 {
			a.meetBrokers(ctx)
			replicas = a.replicationFactor(0)
		}
		if a.Controls() {
			out := a.CreateTopic(ctx, backend.NewTopic{Name: name, Partitions: partitions, Replicas: replicas, Config: config})
			if out.Code != kerr.None && out.Code != kerr.TopicAlreadyExists {
				return out.Code
			}
			return kerr.None
		}
		req := kmsg.NewPtrCreateTopicsRequest()
		req.SetVersion(apiCreateTopicsVersion)
		req.TimeoutMillis = int32(ensembleTimeout.Milliseconds())
		t := kmsg.NewCreateTopicsRequestTopic()
		t.Topic, t.NumPartitions, t.ReplicationFactor = name, partitions, replicas
		for k, v := range config {
			c := kmsg.NewCreateTopicsRequestTopicConfig()
			c.Name, c.Value = k, &v
			t.Configs = append(t.Configs, c)
		}
		req.Topics = append(req.Topics, t)
		resp, err := a.Forward(ctx, req)
		if err != nil {
			if ctx.Err() != nil {
				return kerr.RequestTimedOut
			}
			_ = retry.Sleep(ctx, zkRetryPause)
			continue
		}
		code := kerr.Code(resp.(*kmsg.CreateTopicsResponse).Topics[0].ErrorCode)
		switch code {
		case kerr.None, kerr.TopicAlreadyExists:
			a.awaitTopic(ctx, name, true)
			return kerr.None
		case kerr.NotController:
			_ = retry.Sleep(ctx, zkRetryPause)
		default:
			return code
		}
		if ctx.Err() != nil {
			return kerr.RequestTimedOut
		}
	}
	return kerr.None
}

// apiCreateTopicsVersion is the version of CreateTopics that brokers speak among themselves.
const apiCreateTopicsVersion = 5

// ControlledShutdown implements backend.Admin.
func (a *brokerAdmin) ControlledShutdown(ctx context.Context, broker int32, incarnation int64) (int, kerr.Code) {
	session := a.b.session.Load()
	if session == nil {
		return 0, kerr.NotController
	}
	r := session.ctrl.ask(ctx, func(c *controller.Controller, token uint64) { c.ShutDown(token, broker, incarnation) })
	return len(r.Remaining), r.Code
}
