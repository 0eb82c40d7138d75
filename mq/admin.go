package mq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/client/transport"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

// This file has the Client's methods that create, delete and describe topics, and the request helpers that all
// administrative methods share.

// adminTimeoutMillis is how long a broker may work on a change before it responds.
func (c *Client) adminTimeoutMillis() int32 { return int32(c.cfg.RequestTimeout / time.Millisecond) }

// CreateTopic creates a topic and returns when the cluster shows all its partitions with leaders. Errors:
// ErrTopicAlreadyExists, ErrInvalidTopicException, ErrInvalidPartitions, ErrInvalidReplicationFactor, ErrInvalidConfig,
// …
func (c *Client) CreateTopic(ctx context.Context, spec TopicSpec) error {
	return c.CreateTopics(ctx, spec)
}

// CreateTopics creates topics in one request and returns when the cluster shows all their partitions with leaders. Each
// topic succeeds or fails independently; the errors are joined, each an *OpError that names its topic.
func (c *Client) CreateTopics(ctx context.Context, specs ...TopicSpec) error {
	req := kmsg.NewPtrCreateTopicsRequest()
	req.TimeoutMillis = c.adminTimeoutMillis()
	var names []string
	for _, s := range specs {
		t := kmsg.NewCreateTopicsRequestTopic()
		t.Topic = s.Name
		t.NumPartitions = -1
		t.ReplicationFactor = -1
		if s.Partitions != 0 {
			t.NumPartitions = int32(s.Partitions)
		}
		if s.Replicas != 0 {
			t.ReplicationFactor = int16(s.Replicas)
		}

		for i, replicas := range s.Assignment {
			a := kmsg.NewCreateTopicsRequestTopicReplicaAssignment()
			a.Partition = int32(i)
			a.Replicas = replicas
			t.ReplicaAssignment = append(t.ReplicaAssignment, a)
			t.NumPartitions = -1
			t.ReplicationFactor = -1
		}

		for _, name := range slices.Sorted(maps.Keys(s.Configs)) {
			conf := kmsg.NewCreateTopicsRequestTopicConfig()
			conf.Name = name
			conf.Value = new(s.Configs[name])
			t.Configs = append(t.Configs, conf)
		}
		req.Topics = append(req.Topics, t)
	}

	results := func(resp kmsg.Response) (errs []error) {
		for _, t := range resp.(*kmsg.CreateTopicsResponse).Topics {
			if err := changeError(t.ErrorCode); err != nil {
				errs = append(errs, &OpError{Op: "create topic", Subject: t.Topic, Detail: deref(t.ErrorMessage), Err: err})
			} else {
				names = append(names, t.Topic)
			}
		}
		return errs
	}
	err := c.controllerChange(ctx, "create topics", req, results)
	return errors.Join(err, c.awaitTopics(ctx, names))
}

// ensureTopic creates a topic if it is missing. It checks first, so an existing topic needs no Create permission.
func (c *Client) ensureTopic(ctx context.Context, name string, configs map[string]string) error {
	return c.retry(ctx, func() error {
		resp, err := c.cluster.Metadata(ctx, []string{name}, false)
		if err != nil {
			return err
		}
		if len(resp.Topics) == 1 && resp.Topics[0].ErrorCode == 0 {
			return nil
		}
		switch err := c.CreateTopic(ctx, TopicSpec{Name: name, Configs: configs}); {
		case errors.Is(err, ErrTopicAlreadyExists):
			return nil
		case errors.Is(err, ErrUnknownOutcome):
			return err
		default:
			return final(err)
		}
	})
}

// ensureOwnedTopic is ensureTopic for a topic that Queue.Delete may delete, if this call creates it.
func (c *Client) ensureOwnedTopic(ctx context.Context, name string, configs map[string]string) error {
	owned := map[string]string{share.KeyOwned: "true"}
	maps.Copy(owned, configs)
	return c.retry(ctx, func() error {
		conn, err := c.cluster.AnyConn(ctx)
		if err != nil {
			return err
		}
		if conn.IsVivarium() {
			if err := c.ensureTopic(ctx, name, owned); !errors.Is(err, ErrInvalidConfig) { // earlier releases refuse the key
				return final(err)
			}
		}
		return final(c.ensureTopic(ctx, name, configs))
	})
}

// disownTopic keeps Queue.Delete from deleting a topic, if the client has the rights for that.
func (c *Client) disownTopic(ctx context.Context, name string) {
	if entries, _ := c.DescribeTopicConfigs(ctx, name); byName(entries)[share.KeyOwned].Value != "" {
		_ = c.AlterTopicConfigs(ctx, name, ConfigChange{Name: share.KeyOwned, Delete: true})
	}
}

// DeleteTopics deletes topics, each independently; the errors are joined. It returns when the brokers take no more
// records for them, but waits only 2 s for a broker that lags or is silent. Error: ErrUnknownTopicOrPartition.
func (c *Client) DeleteTopics(ctx context.Context, names ...string) error {
	req := kmsg.NewPtrDeleteTopicsRequest()
	req.TimeoutMillis = c.adminTimeoutMillis()
	req.TopicNames = names
	var deleted []string
	err := c.controllerChange(ctx, "delete topics", req, func(resp kmsg.Response) (errs []error) {
		for _, t := range resp.(*kmsg.DeleteTopicsResponse).Topics {
			errs = appendChangeError(errs, "delete topic", deref(t.Topic), t.ErrorCode, t.ErrorMessage)
			if t.ErrorCode == 0 {
				deleted = append(deleted, deref(t.Topic))
			}
		}
		return errs
	})

	c.awaitDeletion(ctx, deleted)
	view := c.cluster.View()
	if used := slices.DeleteFunc(deleted, func(name string) bool { return view.Topics.Get(name) == nil }); len(used) > 0 {
		c.cluster.RefreshSoon(used...) // so that idle producers let go of them
	}
	return err
}

// deletionWaitMax bounds the wait for a broker to learn that a topic is deleted.
const deletionWaitMax = 2 * time.Second

// hasLoneVivariumBroker reports whether the cluster is known to have one broker, which is not Apache Kafka.
func (c *Client) hasLoneVivariumBroker(ctx context.Context) bool {
	if len(c.cluster.View().Brokers) != 1 {
		return false
	}
	conn, err := c.cluster.AnyConn(ctx)
	return err == nil && conn.IsVivarium()
}

// awaitDeletion waits until no broker shows the topics. The controller responds before the leaders know, and until then
// they acknowledge records that are lost with the topic.
func (c *Client) awaitDeletion(ctx context.Context, deleted []string) {
	if len(deleted) == 0 {
		return
	}
	ctx, cancel := c.running().WithTimeout(ctx, deletionWaitMax)
	defer cancel()
	if c.hasLoneVivariumBroker(ctx) { // it has waited for its own metadata before it responded
		return
	}

	shown := func(t kmsg.MetadataResponseTopic) bool { return len(t.Partitions) > 0 }
	var wg sync.WaitGroup
	for broker := range c.cluster.View().Brokers {
		wg.Go(func() {
			req := kmsg.NewPtrMetadataRequest()
			for _, name := range deleted {
				req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{Topic: &name})
			}
			for attempt := 1; ; attempt++ {
				resp, err := c.cluster.Request(ctx, broker, transport.QuickClass, req, 0)
				if err != nil || !slices.ContainsFunc(resp.(*kmsg.MetadataResponse).Topics, shown) || c.sleep(ctx, c.backoff(attempt)) != nil {
					return
				}
			}
		})
	}
	wg.Wait()
}

// CreatePartitions raises a topic's number of partitions to count. It returns when the cluster shows the new partitions
// with leaders, and this client's producers can use them.
func (c *Client) CreatePartitions(ctx context.Context, topic string, count int) error {
	req := kmsg.NewPtrCreatePartitionsRequest()
	req.TimeoutMillis = c.adminTimeoutMillis()
	t := kmsg.NewCreatePartitionsRequestTopic()
	t.Topic = topic
	t.Count = int32(count)
	req.Topics = append(req.Topics, t)
	err := c.controllerChange(ctx, "create partitions", req, func(resp kmsg.Response) (errs []error) {
		for _, t := range resp.(*kmsg.CreatePartitionsResponse).Topics {
			errs = appendChangeError(errs, "create partitions of", t.Topic, t.ErrorCode, t.ErrorMessage)
		}
		return errs
	})
	if err != nil {
		return err
	}

	if err := c.awaitPartitions(ctx, topic, count); err != nil {
		return &OpError{Op: "wait for the partitions of", Subject: topic, Err: err}
	}
	if err := c.awaitTopics(ctx, []string{topic}); err != nil {
		return err
	}
	if c.cluster.View().Topics.Get(topic) != nil {
		_ = c.cluster.Refresh(ctx, topic) // the partitions exist, and a failed refresh is repeated
	}
	return nil
}

// awaitPartitions waits until a broker shows count partitions of a topic. Apache Kafka responds to a change before its
// brokers know it.
func (c *Client) awaitPartitions(ctx context.Context, topic string, count int) error {
	return c.retry(ctx, func() error {
		info, err := c.DescribeTopic(ctx, topic)
		if err != nil {
			return final(err)
		}
		if len(info.Partitions) < count {
			return ErrLeaderNotAvailable
		}
		return nil
	})
}

// controllerChange sends a change to the controller. results extracts a response's errors, each an *OpError. If all are
// NOT_CONTROLLER, nothing was done and the request is retried. Topics refused by a quota (KIP-599) are retried after
// the throttle time.
func (c *Client) controllerChange(ctx context.Context, op string, req kmsg.Request, results func(kmsg.Response) []error) error {
	var finalErrs []error
	err := c.retry(ctx, func() error {
		c.cluster.Confirm(ctx)
		v := c.cluster.View()
		if _, ok := v.Brokers[v.Controller]; !ok {
			if err := c.cluster.Refresh(ctx); err != nil {
				return err
			}
			v = c.cluster.View()
		}
		resp, err := c.cluster.Request(ctx, v.Controller, transport.ProduceClass, req, c.cfg.RequestTimeout)
		if err != nil {
			c.cluster.RefreshSoon()
			if transport.WasSent(err) {
				return final(unknownOutcome(err))
			}
			return err
		}

		errs := results(resp)
		if len(errs) > 0 && !slices.ContainsFunc(errs, func(err error) bool { return !errors.Is(err, ErrNotController) }) {
			if err := c.cluster.Refresh(ctx); err != nil {
				return err
			}
			return ErrNotController
		}

		var throttled []string
		for _, err := range errs {
			if e, ok := errors.AsType[*OpError](err); ok && errors.Is(err, ErrThrottlingQuotaExceeded) {
				throttled = append(throttled, e.Subject)
			} else {
				finalErrs = append(finalErrs, err)
			}
		}
		if len(throttled) == 0 {
			return nil
		}
		onlyTopics(req, throttled)
		if err := c.sleep(ctx, throttleOf(resp)); err != nil {
			return final(fmt.Errorf("topics %v: %w; %w", throttled, ErrThrottlingQuotaExceeded, err))
		}
		return ErrThrottlingQuotaExceeded
	})
	if _, ok := errors.AsType[*OpError](err); err != nil && !ok {
		err = &OpError{Op: op, Err: err}
	}

	if len(finalErrs) == 0 {
		return err
	}
	return errors.Join(append(finalErrs, err)...)
}

func throttleOf(resp kmsg.Response) time.Duration {
	if t, ok := resp.(kmsg.ThrottleResponse); ok {
		millis, _ := t.Throttle()
		return time.Duration(millis) * time.Millisecond
	}
	return 0
}

// onlyTopics removes all but the named topics from a request.
func onlyTopics(req kmsg.Request, names []string) {
	other := func(name string) bool { return !slices.Contains(names, name) }
	switch r := req.(type) {
	case *kmsg.CreateTopicsRequest:
		r.Topics = slices.DeleteFunc(r.Topics, func(t kmsg.CreateTopicsRequestTopic) bool { return other(t.Topic) })
	case *kmsg.CreatePartitionsRequest:
		r.Topics = slices.DeleteFunc(r.Topics, func(t kmsg.CreatePartitionsRequestTopic) bool { return other(t.Topic) })
	case *kmsg.DeleteTopicsRequest:
		r.TopicNames = slices.DeleteFunc(slices.Clone(r.TopicNames), other) // the slice is the caller's
	}
}

// changeError returns the error for the code of a change, or nil. A timeout also wraps ErrUnknownOutcome, because the
// change may still take effect.
func changeError(code int16) error {
	err := codeError(code)
	if errors.Is(err, ErrRequestTimedOut) {
		return unknownOutcome(err)
	}
	return err
}

// awaitTopics waits until the cluster shows all partitions of the topics with leaders.
func (c *Client) awaitTopics(ctx context.Context, names []string) error {
	return c.awaitLeaders(ctx, names, func(TopicPartition) bool { return true })
}

// awaitLeaders waits until the cluster shows leaders for those partitions of the topics for which matters returns true.
func (c *Client) awaitLeaders(ctx context.Context, names []string, matters func(TopicPartition) bool) error {
	if len(names) == 0 {
		return nil
	}
	err := c.retry(ctx, func() error {
		infos, err := c.Topics(ctx, names...)
		if err != nil {
			return err
		}
		for _, info := range infos {
			for _, p := range info.Partitions {
				if p.Leader < 0 && matters(TopicPartition{info.Name, p.Partition}) {
					return fmt.Errorf("%w: %s", ErrLeaderNotAvailable, p.noLeaderReason())
				}
			}
		}
		return nil
	})
	if err != nil && !errors.Is(err, ErrTopicAuthorizationFailed) { // a user may create what it may not describe
		return &OpError{Op: "wait for the leaders of", Subject: names[0], Err: err}
	}
	return nil
}

// Topics describes the named topics, or all without names, sorted by name. Error: ErrUnknownTopicOrPartition.
func (c *Client) Topics(ctx context.Context, names ...string) ([]TopicInfo, error) {
	resp, err := c.metadataNow(ctx, names, len(names) == 0)
	if err != nil {
		return nil, &OpError{Op: "list topics", Err: err}
	}
	infos := make([]TopicInfo, 0, len(resp.Topics))
	for i := range resp.Topics {
		t := &resp.Topics[i]
		if err := codeError(t.ErrorCode); err != nil && (len(names) > 0 || len(t.Partitions) == 0) {
			return nil, &OpError{Op: "describe topic", Subject: deref(t.Topic), Err: err}
		}
		info := TopicInfo{Name: deref(t.Topic), ID: t.TopicID, Internal: t.IsInternal}
		for _, p := range transport.Partitions(t) {
			info.Partitions = append(info.Partitions, PartitionInfo(p))
		}
		infos = append(infos, info)
	}
	slices.SortFunc(infos, func(a, b TopicInfo) int { return cmp.Compare(a.Name, b.Name) })
	return infos, nil
}

// DescribeTopic describes one topic. Error: ErrUnknownTopicOrPartition.
func (c *Client) DescribeTopic(ctx context.Context, name string) (TopicInfo, error) {
	infos, err := c.Topics(ctx, name)
	if err != nil {
		return TopicInfo{}, err
	}
	if len(infos) != 1 {
		return TopicInfo{}, &OpError{Op: "describe topic", Subject: name, Err: ErrUnknownTopicOrPartition}
	}
	return infos[0], nil
}

// Cluster describes the cluster as one of its brokers currently sees it.
func (c *Client) Cluster(ctx context.Context) (ClusterInfo, error) {
	resp, err := c.metadataNow(ctx, nil, false)
	if err != nil {
		return ClusterInfo{}, &OpError{Op: "describe cluster", Err: err}
	}
	info := ClusterInfo{ID: deref(resp.ClusterID), Controller: resp.ControllerID}
	brokers := make(map[int32]BrokerInfo)
	for _, b := range resp.Brokers {
		brokers[b.NodeID] = BrokerInfo{ID: b.NodeID, Host: b.Host, Port: b.Port, Rack: deref(b.Rack)}
	}
	info.Brokers = slices.SortedFunc(maps.Values(brokers), func(a, b BrokerInfo) int { return cmp.Compare(a.ID, b.ID) })
	return info, nil
}

// metadataNow fetches metadata from any broker. It retries temporary topic errors and leaves others to the caller.
func (c *Client) metadataNow(ctx context.Context, topics []string, all bool) (*kmsg.MetadataResponse, error) {
	var resp *kmsg.MetadataResponse
	err := c.retry(ctx, func() error {
		c.cluster.Confirm(ctx)
		r, err := c.cluster.Metadata(ctx, topics, all)
		if err != nil {
			return err
		}
		resp = r
		for _, t := range resp.Topics {
			if transport.TemporaryTopicError(t.ErrorCode) && len(t.Partitions) == 0 {
				return Error(t.ErrorCode)
			}
		}
		return nil
	})
	return resp, err
}

// RoundTrip sends an administrative request that has no method here to the given broker, once, and returns the
// response. The caller handles error codes and retries. Set req's version to the highest that it is filled in for:
// RoundTrip lowers it to the broker's highest, and the response has the version used. The connection is shared with
// producers, so a request that the broker holds delays them.
//
// Errors: ErrVersion if the broker has no such version; ErrUnknownOutcome if the request was sent and no response came,
// with ErrProtocol if this client cannot decode the response. After any other error the request was not sent.
func (c *Client) RoundTrip(ctx context.Context, broker int32, req kmsg.Request) (kmsg.Response, error) {
	resp, err := c.requestAtCommonVersion(ctx, broker, req)
	if err != nil {
		if !errors.Is(err, ErrVersion) {
			c.cluster.RefreshSoon()
		}
		return nil, &OpError{Op: "send " + kmsg.NameForKey(req.Key()) + " to", Subject: fmt.Sprint("broker ", broker), Err: err}
	}
	return resp, nil
}

// requestAtCommonVersion sends req once, in the highest version that the broker supports and that is not above req's
// own.
func (c *Client) requestAtCommonVersion(ctx context.Context, broker int32, req kmsg.Request) (kmsg.Response, error) {
	switch kmsg.Key(req.Key()) {
	case kmsg.Produce, kmsg.SASLHandshake, kmsg.SASLAuthenticate: // they would disturb the connection's other users
		return nil, errors.ErrUnsupported
	}
	addr, known := c.cluster.View().Brokers[broker]
	if !known {
		return nil, ErrBrokerNotAvailable
	}

	conn, err := c.pool.Get(ctx, addr, transport.ProduceClass)
	if err != nil {
		return nil, err
	}
	theirs, known := conn.Versions(req.Key())
	version := min(req.GetVersion(), req.MaxVersion(), theirs.Max)
	if !known || version < theirs.Min {
		return nil, ErrVersion
	}

	req.SetVersion(version)
	resp, err := conn.RoundTripAsIs(ctx, req, c.cfg.RequestTimeout)
	if transport.WasSent(err) {
		err = unknownOutcome(err)
	}
	return resp, err
}
