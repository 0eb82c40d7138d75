package exchange

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
)

// rightsKey identifies cached rights. It includes the login that asked, so that a login whose password was withdrawn
// cannot use the results of a later login.
type rightsKey struct {
	asker            userKey
	principal, topic string
	group            bool // the rights are those to the share group of the topic's name
}

type rights struct {
	allowed []mq.ACLOperation
	asked   time.Time
}

// rightsMax bounds the cached rights, to about a tenth of the budget. Clients choose the names in them.
func (cfg *Settings) rightsMax() int { return cfg.budgetBytes() / 5000 }

// permits reports whether the brokers let a principal do something to a topic. It asks them as u. A permission is
// remembered for checkPeriod, and for longer while the brokers do not respond.
func (b *backend) permits(ctx context.Context, u *user, principal string, op mq.ACLOperation, topic string) (bool, error) {
	return b.permitsKey(ctx, u, rightsKey{asker: u.key, principal: principal, topic: topic}, op, false)
}

// permitsKey is like permits, but takes any key. With refusalLasts it caches a refusal for as long as a permission.
func (b *backend) permitsKey(ctx context.Context, u *user, key rightsKey, op mq.ACLOperation, refusalLasts bool) (bool, error) {
	b.mu.Lock()
	known, found := b.mu.rights[key]
	b.mu.Unlock()
	if !found && key.principal == "" && b.allowsEverything(ctx) {
		return true, nil
	}

	permitted := slices.Contains(known.allowed, op)
	timeout := requestTimeout
	trusted := permitted || (found && refusalLasts)
	if trusted {
		timeout = time.Second
		if time.Since(known.asked) < checkPeriod {
			return permitted, nil
		}
	}

	principal := key.principal
	ask := u.kafka.AuthorizedOperations
	if key.group {
		ask = b.groupOperations
	} else if u != b.own {
		principal = ""
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	allowed, err := ask(ctx, principal, key.topic)
	if trusted && errors.Is(err, context.DeadlineExceeded) {
		allowed = known.allowed
	} else if err != nil {
		return false, err
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	for other := range b.mu.rights { // a full cache drops a random entry
		if len(b.mu.rights) < b.cfg.rightsMax() {
			break
		}
		delete(b.mu.rights, other)
	}
	b.mu.rights[key] = rights{allowed, time.Now()}
	return slices.Contains(allowed, op), nil
}

// authorizerCheck is what the brokers last said about their authorizer.
type authorizerCheck struct {
	present bool // it is never unset
	absent  bool // neither is set if the brokers did not respond
	asked   time.Time
}

// allowsEverything reports whether the brokers have no authorizer, which saves a request for each queue. The result is
// remembered for as long as a permission.
func (b *backend) allowsEverything(ctx context.Context) bool {
	b.mu.Lock()
	last := b.mu.authorizer
	b.mu.Unlock()
	if last.present || time.Since(last.asked) < checkPeriod {
		return last.absent
	}

	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	hasACLs, err := b.hasACLs(ctx)
	check := authorizerCheck{present: hasACLs && err == nil, absent: !hasACLs, asked: time.Now()}
	if errors.Is(err, context.DeadlineExceeded) {
		check.absent = last.absent
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.authorizer = check
	return check.absent
}

// pruneCachesLocked drops the cached rights that are older than outageMax, and the quota usage of the users who have
// disconnected and whose quota has recovered.
func (b *backend) pruneCachesLocked() {
	maps.DeleteFunc(b.mu.rights, func(_ rightsKey, r rights) bool { return time.Since(r.asked) > outageMax })
	maps.DeleteFunc(b.mu.usages, func(_ string, u *usage) bool {
		return min(time.Since(u.producedUntil), time.Since(u.consumedUntil)) > quotaBurst
	})
	for key, u := range b.mu.users {
		b.mu.usages[key.name] = u.usage
	}
}

// need returns AccessRefused unless the connection's user may do something to the topic of a queue or an exchange.
func (c *Connection) need(ctx context.Context, op mq.ACLOperation, kind, name, topic string) error {
	ok, err := c.b.permits(ctx, c.user, c.principal, op, topic)
	if err != nil || ok {
		return err
	}
	access := "configure"
	if op == mq.ACLRead || op == mq.ACLWrite {
		access = strings.ToLower(string(op))
	}
	return Refuse(AccessRefused, "%s access to %s refused for user '%s': it needs %s on the topic %s",
		access, describe(kind, name, c.info.VirtualHost), c.info.User, op, topic)
}

// needExchange calls need for an exchange. The default exchange needs no right, because the right to the queue decides.
func (c *Connection) needExchange(ctx context.Context, op mq.ACLOperation, name string) error {
	if name == "" {
		return nil
	}
	return c.need(ctx, op, "exchange", name, topology.ExchangeTopic(c.b.cfg.Name, c.info.VirtualHost, name))
}

// needName is need for a queue that may not exist.
func (c *Connection) needName(ctx context.Context, op mq.ACLOperation, name string) error {
	return c.need(ctx, op, "queue", name, topology.QueueTopic(c.b.cfg.Name, c.info.VirtualHost, name, false))
}

func (c *Connection) needQueue(ctx context.Context, op mq.ACLOperation, q *queue) error {
	return c.need(ctx, op, "queue", q.def.Name, q.resource)
}

// usesGatewayLogin reports whether the brokers see the gateway's login in place of the connection's principal.
func (c *Connection) usesGatewayLogin() bool { return c.user == c.b.own && c.principal != "" }

// groupNeeds is what a receiver needs on its share group.
var groupNeeds = []mq.ACLOperation{mq.ACLRead, mq.ACLDescribeConfigs}

// needToTake checks the right to read a queue. If the connection uses the gateway's login, needToTake also checks the
// priority topics and the share group, because the brokers do not see the user.
func (c *Connection) needToTake(ctx context.Context, q *queue) error {
	if err := c.needQueue(ctx, mq.ACLRead, q); err != nil || q.exclusive() || !c.usesGatewayLogin() {
		return err
	}
	for level := 1; level < q.options().Levels(); level++ {
		if err := c.need(ctx, mq.ACLRead, "queue", q.def.Name, topology.LevelTopic(q.resource, level)); err != nil {
			return err
		}
	}
	for _, op := range groupNeeds {
		if ok, err := c.b.permitsKey(ctx, c.user, rightsKey{principal: c.principal, topic: q.resource, group: true}, op, false); err != nil {
			return err
		} else if !ok {
			return Refuse(AccessRefused, "read access to %s refused for user '%s': it needs %s on the group %s", q, c.info.User, op, q.resource)
		}
	}
	return nil
}

// groupOperations returns the operations in groupNeeds that a principal may perform on a share group. Brokers report
// another principal's rights only for topics, so the gateway evaluates the ACLs itself. The gateway does not know which
// host the brokers see, so an ACL for one host can only deny.
func (b *backend) groupOperations(ctx context.Context, principal, name string) (allowed []mq.ACLOperation, _ error) {
	acls, err := b.own.kafka.DescribeACLs(ctx, mq.ACLFilter{Name: name, Pattern: mq.ACLMatch})
	if err != nil {
		return groupNeeds, gateway.Ignore(err, mq.ErrSecurityDisabled)
	}

	onTopic, err := b.own.kafka.AuthorizedOperations(ctx, principal, name)
	if err != nil {
		return nil, err
	}

	exists := func(resource mq.ACLResource) bool {
		return slices.ContainsFunc(acls, func(a mq.ACL) bool { return a.Resource == resource })
	}
	says := func(resource mq.ACLResource, permission mq.ACLPermission, op mq.ACLOperation) bool {
		return slices.ContainsFunc(acls, func(a mq.ACL) bool {
			grants := permission == mq.ACLAllow && resource == mq.ACLGroup
			implied := grants && op == mq.ACLDescribeConfigs && a.Operation == mq.ACLAlterConfigs
			matchesPrincipal := a.Principal == principal || a.Principal == "User:*"
			matchesOperation := a.Operation == op || a.Operation == mq.ACLAll || implied
			matchesHost := a.Host == "*" || !grants
			matches := matchesPrincipal && matchesOperation && matchesHost
			return a.Resource == resource && a.Permission == permission && matches
		})
	}

	// If the principal may read the topic although no ACL allows it, then either the principal is a super user or the
	// brokers allow access to resources without ACLs.
	needsNone := slices.Contains(onTopic, mq.ACLRead) && !says(mq.ACLTopic, mq.ACLAllow, mq.ACLRead) && (exists(mq.ACLTopic) || !exists(mq.ACLGroup))
	for _, op := range groupNeeds {
		if !says(mq.ACLGroup, mq.ACLDeny, op) && (needsNone || says(mq.ACLGroup, mq.ACLAllow, op)) {
			allowed = append(allowed, op)
		}
	}
	return allowed, nil
}

// recheckLocked is called after a delivery for which no broker has checked the user's rights. Once in a checkPeriod it
// asks whether the user may still read the queue, and fails the channel if not.
func (k *consumer) recheckLocked() {
	c, b := k.ch.c, k.q.b
	if c.principal == "" || time.Since(k.checked) < checkPeriod {
		return
	}
	k.checked = time.Now()
	b.goLocked(func() {
		if err := c.needToTake(c.ctx, k.q); err != nil && (AsError(err).Code == AccessRefused || errors.Is(err, mq.ErrSASLAuthenticationFailed)) {
			b.mu.Lock()
			defer b.mu.Unlock()
			k.ch.failLocked(err)
		}
	})
}

// hopAuthorizer authorizes the hops of a client's message. If the publisher may not write a hop's destination, there
// are three cases:
//  1. Another user has created the hop. The message passes, with the right that the creator had at that time.
//  2. The publisher has created the hop. The message is refused.
//  3. No user has created the hop. Routing skips the hop.
type hopAuthorizer struct {
	c         *Connection
	m         *Message
	unchecked []claim
	closed    map[claim]bool
	delegated map[string]bool // the topics that the publisher may not write
}

// claim is a hop, with the topic by which ACLs name its destination.
type claim struct {
	topic, principal string
	delegated        bool
}

// openLocked reports whether routing may take a hop. A hop counts as open until check has found it closed.
func (w *hopAuthorizer) openLocked(h topology.Hop) bool {
	b := w.c.b
	k := claim{principal: h.Principal, delegated: h.Delegated}
	switch {
	case w.m.Exchange == "" || (h.Exchange != nil && h.Exchange.Name == ""):
		return true // the right to the queue decides
	case h.Exchange != nil:
		k.topic = topology.ExchangeTopic(b.cfg.Name, h.Exchange.VirtualHost, h.Exchange.Name)
	case b.mu.queues[h.Queue.ID] == nil:
		return true // it gets nothing
	default:
		k.topic = b.mu.queues[h.Queue.ID].resourceFor(w.m)
	}
	if !w.closed[k] {
		w.unchecked = append(w.unchecked, k)
	}
	return !w.closed[k]
}

// check reports whether all hops that were taken since its last call are open.
func (w *hopAuthorizer) check(ctx context.Context) (open bool, _ error) {
	c, b, closed := w.c, w.c.b, len(w.closed)
	for _, k := range w.unchecked {
		ok, err := b.permitsKey(ctx, c.user, rightsKey{asker: c.user.key, principal: c.principal, topic: k.topic}, mq.ACLWrite, true)
		if err != nil {
			return false, err
		} else if !ok && w.delegated == nil {
			w.delegated = map[string]bool{}
			w.closed = map[claim]bool{}
		}
		switch {
		case ok:
		case !k.delegated:
			w.closed[k] = true
			b.warn("does not route a message through the default exchange to a queue that its publisher may not write",
				mq.ErrTopicAuthorizationFailed, "exchange", w.m.Exchange, "topic", k.topic, "publisher", c.principal,
				"cure", "give that user the right to write the topic by an ACL")
		case k.principal != c.principal:
			w.delegated[k.topic] = true
		default:
			if err := c.need(ctx, mq.ACLWrite, "a destination of exchange", w.m.Exchange, k.topic); err != nil {
				return false, err
			}
		}
	}
	w.unchecked = nil
	return len(w.closed) == closed, nil
}

// targets decides whether the user or the gateway writes to each queue. It refuses a message to the default exchange if
// the user may not write the queue.
func (w *hopAuthorizer) targets(ctx context.Context, queues []*queue) ([]target, error) {
	targets := make([]target, len(queues))
	for i, q := range queues {
		topic := q.resourceFor(w.m)
		targets[i] = (target{q, w.delegated[topic]})
		if w.m.Exchange == "" {
			if err := w.c.need(ctx, mq.ACLWrite, "queue", q.def.Name, topic); err != nil {
				return nil, err
			}
		}
	}
	return targets, nil
}

// resourceFor returns the topic by which ACLs name the queue's level for a message.
func (q *queue) resourceFor(m *Message) string {
	if q.exclusive() {
		return q.resource
	}
	return topology.LevelTopic(q.resource, q.options().Level(m.Properties.Priority))
}
