package exchange

import (
	"cmp"
	"context"
	"crypto/rand"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
	"github.com/vivarium-go/vivarium/zk"
)

// checkStorable returns an error if a znode cannot hold a name and arguments.
func (c *Connection) checkStorable(name string, arguments amqpfield.Table) error {
	if arguments.Size() > topology.ArgumentsBytesMax {
		c.Reached("bytes of a declaration's arguments", topology.ArgumentsBytesMax)
	}
	if err := cmp.Or(topology.CheckName(name), topology.Arguments{Table: arguments}.CheckSize()); err != nil {
		return Refuse(PreconditionFailed, "%v", err)
	}
	return nil
}

// checkSpace returns an error if a new znode would exceed the count of its directory, or the memory.
func (c *Connection) checkSpace(dir string, z topology.Znode) error {
	b := c.b
	limit, most := "QueuesMax", b.cfg.QueuesMax
	if dir == topology.BindingsDir || dir == topology.ConsumersDir {
		limit, most = "BindingsMax", b.cfg.BindingsMax
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	if n := len(b.catalog.entries[dir]); n >= most {
		c.Reached(limit, most)
		return Refuse(PreconditionFailed, "there are %d %s, which is the gateway's %s", n, dir, limit)
	}
	if dir == topology.ConsumersDir { // others' declarations must not keep a client from a queue that exists
		return nil
	}
	return b.catalog.memory.admit(z)
}

// oneLine drops line ends from a name, as RabbitMQ does.
var oneLine = strings.NewReplacer("\n", "", "\r", "").Replace

func invalidArgument(e *topology.ArgumentError, of string) error {
	return Refuse(PreconditionFailed, "invalid arg '%s' for %s: %s", e.Name, of, e.Reason)
}

func inequivalent(d *topology.Difference, of string) error {
	if d == nil {
		return nil
	}
	return Refuse(PreconditionFailed, "inequivalent arg '%s' for %s: received %s but current is %s", d.Name, of, d.Received, d.Current)
}

func checkPrefix(kind, name string) error {
	if strings.HasPrefix(name, "amq.") {
		return Refuse(AccessRefused, "%s name '%s' contains reserved prefix 'amq.*'", kind, name)
	}
	return nil
}

var errDefaultExchange = Refuse(AccessRefused, "operation not permitted on the default exchange")

// DeclareExchange creates an exchange, or checks the one that has the name.
func (ch *Channel) DeclareExchange(ctx context.Context, spec ExchangeSpec) error {
	c, b, vhost := ch.c, ch.c.b, ch.c.info.VirtualHost
	x := &topology.Exchange{
		ID: rand.Text(), VirtualHost: vhost, Name: oneLine(spec.Name), Type: spec.Type, Durable: spec.Durable,
		AutoDelete: spec.AutoDelete, Internal: spec.Internal, Arguments: topology.Arguments{Table: spec.Arguments}, Principal: c.principal,
	}
	switch {
	case !spec.Passive && !slices.Contains(topology.ExchangeTypes, x.Type):
		return Refuse(PreconditionFailed, "unknown exchange type '%s'", x.Type)
	case x.Name == "":
		return errDefaultExchange
	}
	return c.do(ctx, func(ctx context.Context) error {
		for {
			current := b.catalog.exchange(vhost, x.Name)
			if current == nil && !spec.Passive {
				if err := c.createExchange(ctx, x); err != nil {
					return err
				}
				continue
			}
			switch err := c.needExchange(ctx, mq.ACLDescribe, x.Name); {
			case err != nil:
				return err
			case current == nil:
				return notFound("exchange", x.Name, vhost)
			case spec.Passive:
				return nil
			}
			return inequivalent(x.Differs(current), describe("exchange", x.Name, vhost))
		}
	})
}

func (c *Connection) createExchange(ctx context.Context, x *topology.Exchange) error {
	b := c.b
	key := topology.Key(x.VirtualHost, x.Name)
	if invalid := x.Check(); invalid != nil {
		return invalidArgument(invalid, describe("exchange", x.Name, x.VirtualHost))
	}

	err := cmp.Or(checkPrefix("exchange", x.Name), c.checkStorable(x.Name, x.Arguments.Table),
		c.needExchange(ctx, mq.ACLCreate, x.Name), c.checkSpace(topology.ExchangesDir, topology.Znode{Exchange: x}))
	if alternate, ok := x.Alternate(); ok && err == nil {
		err = cmp.Or(c.needExchange(ctx, mq.ACLRead, x.Name), c.needExchange(ctx, mq.ACLWrite, alternate))
	}
	if err != nil {
		return err
	}
	return b.catalog.change(ctx, topology.ExchangesDir, key, func(*znodeLock, *entry) error {
		if err := b.peers.checkFormat(ctx, topology.Znode{Exchange: x}); err != nil {
			return err
		}
		if err := b.znodes.create(topology.ExchangesDir, key, topology.Znode{Exchange: x}, zk.Persistent); err != nil {
			return err
		}
		return b.peers.announce(ctx)
	})
}

// DeleteExchange deletes an exchange with its bindings, if it exists.
func (ch *Channel) DeleteExchange(ctx context.Context, name string, ifUnused bool) error {
	c, b, vhost := ch.c, ch.c.b, ch.c.info.VirtualHost
	if name = oneLine(name); name == "" {
		return errDefaultExchange
	} else if strings.HasPrefix(name, "amq.") {
		return Refuse(AccessRefused, "deletion of system %s not allowed", describe("exchange", name, vhost))
	}
	return c.do(ctx, func(ctx context.Context) error {
		if err := c.needExchange(ctx, mq.ACLDelete, name); err != nil || b.catalog.exchange(vhost, name) == nil {
			return err
		}
		return b.deleteExchange(ctx, topology.Key(vhost, name), func(_ *topology.Exchange, used bool) (bool, error) {
			if used && ifUnused {
				return false, Refuse(PreconditionFailed, "%s in use", describe("exchange", name, vhost))
			}
			return true, nil
		})
	})
}

// deleteExchange deletes an exchange if it exists and decide says so. used says that it is the source of a binding.
func (b *backend) deleteExchange(ctx context.Context, key string, decide func(x *topology.Exchange, used bool) (bool, error)) error {
	var id string
	err := b.catalog.change(ctx, topology.ExchangesDir, key, func(_ *znodeLock, e *entry) error {
		if e == nil || e.Exchange == nil {
			return nil
		}
		b.mu.Lock()
		used := b.catalog.table.IsSource(e.Exchange)
		b.mu.Unlock()
		if yes, err := decide(e.Exchange, used); !yes {
			return err
		}
		id = e.Exchange.ID
		return b.znodes.remove(topology.ExchangesDir, key)
	})
	if err != nil || id == "" {
		return err
	}
	if err := b.peers.announce(ctx); err != nil {
		return err
	}
	return b.unbindAll(ctx, id)
}

// autoDelete deletes an auto-delete exchange that has lost its last binding.
func (b *backend) autoDelete(ctx context.Context, vhost, name string) error {
	if x := b.catalog.exchange(vhost, name); x == nil || !x.AutoDelete {
		return nil
	}
	return b.deleteExchange(ctx, topology.Key(vhost, name), func(x *topology.Exchange, used bool) (bool, error) {
		return x.AutoDelete && x.Bound && !used, nil
	})
}

// queueName resolves the empty name to the channel's last declared queue.
func (ch *Channel) queueName(name string) (string, error) {
	if name = cmp.Or(oneLine(name), ch.lastQueue); name == "" {
		return "", Refuse(NotFound, "no previously declared queue")
	}
	return name, nil
}

func lockedByOwner(q *queue) error {
	return Refuse(ResourceLocked, "cannot obtain exclusive access to locked %s. It could be originally declared on another "+
		"connection or the exclusive property value does not match that of the original declaration.", q)
}

// use returns the named queue if the connection may perform op on it. The owner of an exclusive queue may always delete
// it.
func (ch *Channel) use(ctx context.Context, name string, op mq.ACLOperation) (*queue, error) {
	c := ch.c
	name, err := ch.queueName(name)
	if err != nil {
		return nil, err
	}

	q := c.b.catalog.queue(c.info.VirtualHost, name)
	switch {
	case q == nil:
		return nil, cmp.Or(c.needName(ctx, op, name), error(notFound("queue", name, c.info.VirtualHost)))
	case q.exclusive() && q.def.Connection != c.info.ID:
		if err := c.needQueue(ctx, op, q); err != nil {
			return nil, err
		}
		return nil, cmp.Or(c.b.reclaimQueue(ctx, q), q.notFound())
	case q.exclusive() && op == mq.ACLDelete:
		return q, nil
	case op == mq.ACLRead:
		return q, c.needToTake(ctx, q)
	}
	return q, c.needQueue(ctx, op, q)
}

func isNotFound(err error) bool { return err != nil && AsError(err).Code == NotFound }

// DeclareQueue creates a queue, or checks the one that has the name.
func (ch *Channel) DeclareQueue(ctx context.Context, spec QueueSpec) (status QueueStatus, _ error) {
	c, b := ch.c, ch.c.b
	def := topology.Queue{
		VirtualHost: c.info.VirtualHost, Name: oneLine(spec.Name), Durable: spec.Durable, AutoDelete: spec.AutoDelete,
		Arguments: topology.Arguments{Table: spec.Arguments}, Principal: c.principal,
	}

	generated := def.Name == "" && !spec.Passive
	if generated {
		def.Name = "amq.gen-" + rand.Text()
	}

	if spec.Exclusive {
		def.Gateway = b.id
		def.Connection = c.info.ID
	}
	err := c.do(ctx, func(ctx context.Context) (err error) {
		if def.Name == replyTo || strings.HasPrefix(def.Name, replyTo+".") {
			status, err = c.declareReplies(ctx, def.Name)
			return err
		}
		// A classic queue that is older than its host's default keeps its type.
		if q := b.catalog.queue(def.VirtualHost, def.Name); q == nil || q.options().Quorum {
			b.catalog.host(def.VirtualHost).ApplyQueueType(&def)
		}
		for attempts := 1; ; attempts++ {
			if b.catalog.queue(def.VirtualHost, def.Name) == nil && !spec.Passive {
				if created, err := c.createQueue(ctx, def, generated); err != nil || created {
					status.Name = def.Name
					return err
				}
			}
			if status, err = ch.redeclare(ctx, &def, spec.Passive); spec.Passive || !isNotFound(err) {
				return err
			}
			if err := retry.Sleep(ctx, lockBackoff.Delay(attempts)); err != nil { // another client has deleted it
				return err
			}
		}
	})
	if err == nil {
		ch.lastQueue = status.Name
	}
	return status, err
}

// declareReplies tells whether an address of direct replies has its consumer.
func (c *Connection) declareReplies(ctx context.Context, name string) (QueueStatus, error) {
	status := QueueStatus{Name: name, Consumers: 1}
	if err := c.needName(ctx, mq.ACLDescribe, replyTo); err != nil || name == replyTo {
		return status, err
	}
	if q := c.b.replyQueue(c.info.VirtualHost, name); q != nil && c.b.peers.hasQueue(ctx, q) {
		return status, nil
	}
	return status, notFound("queue", name, c.info.VirtualHost)
}

func (ch *Channel) redeclare(ctx context.Context, def *topology.Queue, passive bool) (QueueStatus, error) {
	b := ch.c.b
	if err := b.catalog.sync(ctx); err != nil { // for the number of consumers
		return QueueStatus{}, err
	}

	q, err := ch.use(ctx, def.Name, mq.ACLDescribe)
	switch {
	case err != nil || passive:
	case q.def.Connection != def.Connection:
		err = lockedByOwner(q)
	default:
		err = inequivalent(def.Differs(q.def), q.String())
		if _, invalid := def.Options(nil); err == nil && invalid != nil {
			err = invalidArgument(invalid, q.String())
		}
	}
	if err == nil {
		err = b.touch(ctx, q)
	}
	if err != nil {
		return QueueStatus{}, err
	}
	messages, err := q.count(ctx, true)
	return QueueStatus{q.def.Name, messages, q.consumers()}, err
}

// checkQueue returns an error if the connection cannot create a queue.
func (c *Connection) checkQueue(ctx context.Context, def *topology.Queue, generated bool) error {
	err := cmp.Or(c.checkStorable(def.Name, def.Arguments.Table), c.needName(ctx, mq.ACLCreate, def.Name))
	if !generated {
		err = cmp.Or(err, checkPrefix("queue", def.Name))
	}
	o, invalid := def.Options(c.b.catalog.host(def.VirtualHost))
	switch {
	case err != nil:
		return err
	case invalid != nil:
		return invalidArgument(invalid, describe("queue", def.Name, def.VirtualHost))
	case o.DeadLetterExchange != nil && !o.LettersByPolicy:
		err = cmp.Or(c.needName(ctx, mq.ACLRead, def.Name), c.needExchange(ctx, mq.ACLWrite, *o.DeadLetterExchange))
		if *o.DeadLetterExchange == "" && o.DeadLetterKey != nil {
			err = cmp.Or(err, c.needName(ctx, mq.ACLWrite, *o.DeadLetterKey))
		}
	}
	return cmp.Or(err, c.checkSpace(topology.QueuesDir, topology.Znode{Queue: def}))
}

// createQueue creates a queue unless another client is faster. It reports whether the queue is new and empty.
func (c *Connection) createQueue(ctx context.Context, def topology.Queue, generated bool) (bool, error) {
	b := c.b
	key := topology.Key(def.VirtualHost, def.Name)
	if err := c.checkQueue(ctx, &def, generated); err != nil {
		return false, err
	}

	def.ID = rand.Text()
	if b.catalog.entry(topology.QueuesDir, key) == nil {
		if def.Connection != "" {
			return c.createExclusive(def)
		}
		if created, err := c.createFromScratch(ctx, def); created || err != nil {
			return created, err
		}
	}

	err := b.catalog.change(ctx, topology.QueuesDir, key, func(_ *znodeLock, e *entry) error {
		switch {
		case e != nil && (e.Queue == nil || e.Queue.State == topology.Ready):
			return nil
		case e != nil && e.Queue.State != topology.Deleted:
			return b.finishStateChange(ctx, e.Queue)
		case def.Connection != "":
			if e == nil {
				return nil
			}
			return b.znodes.remove(topology.QueuesDir, key)
		}
		if err := b.peers.checkFormat(ctx, topology.Znode{Queue: &def}); err != nil {
			return err
		}
		if err := c.chooseLevels(ctx, &def); err != nil {
			return err
		}
		return c.createUnderFreeTopic(ctx, def)
	})
	if err == nil {
		err = b.peers.announce(ctx)
	}
	return false, err
}

func (c *Connection) createExclusive(def topology.Queue) (bool, error) {
	b := c.b
	def.State = topology.Ready
	// The queue has its owner before any gateway can route to it.
	b.mu.Lock()
	q := b.newQueue(&def, b.catalog.table.Hosts[def.VirtualHost])
	b.catalog.queues[def.ID] = q
	q.ownLocked(c)
	b.mu.Unlock()
	err := b.znodes.create(topology.QueuesDir, q.znode(), topology.Znode{Queue: &def}, zk.Ephemeral)
	if err == nil {
		err = b.peers.announce(b.ctx)
	}
	if err == nil && b.catalog.queue(def.VirtualHost, def.Name) == q {
		return true, nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	q.endLocked()
	return false, err
}

// touch restarts the count of a queue's x-expires.
func (b *backend) touch(ctx context.Context, q *queue) error {
	if q.options().ExpiresMillis == topology.None {
		return nil
	}
	b.mu.Lock()
	q.used = time.Now()
	e := b.catalog.entries[topology.QueuesDir][q.znode()]
	b.mu.Unlock()
	if q.exclusive() || (e != nil && max(time.Since(e.seen), time.Since(e.stat.ModifiedAt())) < q.touchPeriod()) {
		return nil
	}
	return b.catalog.changeQueue(ctx, q, func(_ *znodeLock, e *entry) error { return b.znodes.setState(*e.Queue, topology.Ready) })
}

// touchPeriod is how long the time in a shared queue's znode may lag its last use.
func (q *queue) touchPeriod() time.Duration {
	return min(millis(q.options().ExpiresMillis)/10, time.Minute)
}

// DeleteQueue deletes a queue if it exists, and returns the number of its ready messages.
func (ch *Channel) DeleteQueue(ctx context.Context, name string, ifUnused, ifEmpty bool) (messages int, _ error) {
	b := ch.c.b
	err := ch.c.do(ctx, func(ctx context.Context) error {
		name, err := ch.queueName(name)
		if err != nil {
			return err
		}
		q, err := ch.use(ctx, name, mq.ACLDelete)
		remove := func(lock *znodeLock, e *entry) (err error) {
			if ifUnused {
				if err := b.reclaimConsumers(ctx, q); err != nil {
					return err
				}
			}
			switch messages, err = q.count(ctx, true); {
			case err != nil:
				return err
			case ifUnused && q.consumers() > 0:
				return Refuse(PreconditionFailed, "%s in use", q)
			case ifEmpty && messages > 0:
				return q.notEmpty()
			case ifEmpty && !q.exclusive():
				return b.deleteIfEmpty(ctx, lock, q, *e.Queue)
			}
			return b.deleteQueue(ctx, lock, q)
		}
		if err == nil && q.exclusive() {
			err = remove(nil, nil)
		} else if err == nil {
			err = b.catalog.changeQueue(ctx, q, remove)
		}
		if isNotFound(err) {
			return nil
		}
		if err != nil {
			return err
		}
		return b.catalog.sync(ctx) // so that the queue and its bindings no longer count for the limits
	})
	return messages, err
}

// Purge drops a queue's ready messages, and returns their number.
func (ch *Channel) Purge(ctx context.Context, name string) (messages int, _ error) {
	c, b := ch.c, ch.c.b
	err := c.do(ctx, func(ctx context.Context) error {
		q, err := ch.use(ctx, name, mq.ACLRead)
		if err == nil {
			_, err = q.count(ctx, true) // it waits for what receivers give back
		}
		if err == nil && !q.exclusive() {
			err = withQueue(c.user, q.config(), func(stored *mq.Queue) error {
				n, err := stored.Purge(ctx)
				messages = int(n)
				return err
			})
		}
		if err != nil {
			return err
		}
		b.mu.Lock()
		defer b.mu.Unlock()
		q.cachedCount = 0
		for _, s := range q.sources {
			messages += s.purgeLocked()
			s.dispatchLocked()
		}
		return nil
	})
	return messages, err
}
