package gocloud

import (
	"context"
	"fmt"
	"net/url"
	"os"
	"strings"
	"sync"

	"gocloud.dev/pubsub"

	"github.com/vivarium-go/vivarium/mq"
)

// Scheme is the scheme of this driver's URLs.
const Scheme = "vivarium"

// separator stands between the topic and the subscription in a queue's name.
const separator = "--"

func init() {
	opener := new(URLOpener)
	pubsub.DefaultURLMux().RegisterTopic(Scheme, opener)
	pubsub.DefaultURLMux().RegisterSubscription(Scheme, opener)
}

// URLOpener opens topics and subscriptions through one client.
type URLOpener struct {
	// Client is the client to use. Nil: the first call opens the address in the variable VIVARIUM_ADDRESS.
	Client *mq.Client

	opening sync.Mutex
}

// OpenTopicURL implements [pubsub.TopicURLOpener].
func (o *URLOpener) OpenTopicURL(ctx context.Context, u *url.URL) (*pubsub.Topic, error) {
	if u.Query().Has("subscription") {
		return nil, fmt.Errorf("%s names a subscription, not a topic", u.Redacted())
	}
	e, err := o.openEndpoint(ctx, u)
	if err != nil {
		return nil, err
	}
	return pubsub.NewTopic(&topic{e}, nil), nil
}

// OpenSubscriptionURL implements [pubsub.SubscriptionURLOpener].
func (o *URLOpener) OpenSubscriptionURL(ctx context.Context, u *url.URL) (*pubsub.Subscription, error) {
	e, err := o.openEndpoint(ctx, u)
	if err != nil {
		return nil, err
	}
	s, err := newSubscription(ctx, e)
	if err != nil {
		return nil, err
	}
	return pubsub.NewSubscription(s, nil, nil), nil
}

func (o *URLOpener) openEndpoint(ctx context.Context, u *url.URL) (_ *endpoint, err error) {
	options, err := url.ParseQuery(u.RawQuery)
	onlyHost := u.Host != "" && u.Path == "" && u.User == nil
	if err != nil || !onlyHost {
		return nil, fmt.Errorf("%s is not like vivarium://TOPIC?subscription=NAME", u.Redacted())
	}
	if strings.Contains(u.Host, separator) {
		return nil, fmt.Errorf("%s: a topic's name may not contain %s", u, separator)
	}

	e := new(endpoint)
	var name strings.Builder
	name.WriteString(u.Host)
	for option, values := range options {
		switch value := values[0]; {
		case len(values) > 1:
			return nil, fmt.Errorf("%s has the option %q twice", u, option)
		case option == "subscription" && value != "":
			name.WriteString(separator + value)
		case option == "create" && (value == "true" || value == "false"):
			e.mustCheckTopic.Store(value == "false")
		default:
			return nil, fmt.Errorf("%s: %s=%s is neither subscription=NAME nor create=false", u, option, value)
		}
	}

	if e.client, err = o.client(ctx); err != nil {
		return nil, err
	}
	cfg := mq.EventQueue(name.String(), u.Host)
	cfg.Credit = unacknowledgedMax
	cfg.IgnoreSuspects = true // a caller may wait for a second message before it acknowledges the first
	e.queue, err = e.client.NewQueue(cfg)
	return e, err
}

func (o *URLOpener) client(ctx context.Context) (_ *mq.Client, err error) {
	o.opening.Lock()
	defer o.opening.Unlock()
	if o.Client == nil {
		if o.Client, err = mq.Open(ctx, os.Getenv("VIVARIUM_ADDRESS")); err != nil {
			return nil, fmt.Errorf("VIVARIUM_ADDRESS: %w", err)
		}
	}
	return o.Client, nil
}
