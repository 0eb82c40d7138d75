package frame

// The AMQP 0-9-1 methods of the classes exchange and queue. For each, id returns its class and method number, and code
// lists its arguments in wire order, for both encoding and decoding.

// ExchangeDeclare is exchange.declare.
type ExchangeDeclare struct {
	Exchange, Type                                 string
	Passive, Durable, AutoDelete, Internal, NoWait bool
	Arguments                                      Table
}

func (*ExchangeDeclare) id() ID { return ClassExchange<<16 | 10 }
func (m *ExchangeDeclare) code(c *coder) {
	c.reservedShort()
	c.shortStrings(&m.Exchange, &m.Type)
	c.bits(&m.Passive, &m.Durable, &m.AutoDelete, &m.Internal, &m.NoWait)
	c.table(&m.Arguments)
}

// ExchangeDelete is exchange.delete.
type ExchangeDelete struct {
	Exchange         string
	IfUnused, NoWait bool
}

func (*ExchangeDelete) id() ID { return ClassExchange<<16 | 20 }
func (m *ExchangeDelete) code(c *coder) {
	c.reservedShort()
	c.shortStrings(&m.Exchange)
	c.bits(&m.IfUnused, &m.NoWait)
}

// ExchangeBind is exchange.bind.
type ExchangeBind struct {
	Destination, Source, Key string
	NoWait                   bool
	Arguments                Table
}

func (*ExchangeBind) id() ID { return ClassExchange<<16 | 30 }
func (m *ExchangeBind) code(c *coder) {
	c.reservedShort()
	c.shortStrings(&m.Destination, &m.Source, &m.Key)
	c.bits(&m.NoWait)
	c.table(&m.Arguments)
}

// ExchangeUnbind is exchange.unbind.
type ExchangeUnbind ExchangeBind

func (*ExchangeUnbind) id() ID          { return ClassExchange<<16 | 40 }
func (m *ExchangeUnbind) code(c *coder) { (*ExchangeBind)(m).code(c) }

// QueueDeclare is queue.declare.
type QueueDeclare struct {
	Queue                                           string
	Passive, Durable, Exclusive, AutoDelete, NoWait bool
	Arguments                                       Table
}

func (*QueueDeclare) id() ID { return ClassQueue<<16 | 10 }
func (m *QueueDeclare) code(c *coder) {
	c.reservedShort()
	c.shortStrings(&m.Queue)
	c.bits(&m.Passive, &m.Durable, &m.Exclusive, &m.AutoDelete, &m.NoWait)
	c.table(&m.Arguments)
}

// QueueDeclareOK is queue.declare-ok.
type QueueDeclareOK struct {
	Queue               string
	Messages, Consumers uint32
}

func (*QueueDeclareOK) id() ID { return ClassQueue<<16 | 11 }
func (m *QueueDeclareOK) code(c *coder) {
	c.shortStrings(&m.Queue)
	c.long(&m.Messages)
	c.long(&m.Consumers)
}

// QueueBind is queue.bind.
type QueueBind struct {
	Queue, Exchange, Key string
	NoWait               bool
	Arguments            Table
}

func (*QueueBind) id() ID { return ClassQueue<<16 | 20 }
func (m *QueueBind) code(c *coder) {
	c.reservedShort()
	c.shortStrings(&m.Queue, &m.Exchange, &m.Key)
	c.bits(&m.NoWait)
	c.table(&m.Arguments)
}

// QueuePurge is queue.purge.
type QueuePurge struct {
	Queue  string
	NoWait bool
}

func (*QueuePurge) id() ID { return ClassQueue<<16 | 30 }
func (m *QueuePurge) code(c *coder) {
	c.reservedShort()
	c.shortStrings(&m.Queue)
	c.bits(&m.NoWait)
}

// QueuePurgeOK is queue.purge-ok.
type QueuePurgeOK struct{ Messages uint32 }

func (*QueuePurgeOK) id() ID          { return ClassQueue<<16 | 31 }
func (m *QueuePurgeOK) code(c *coder) { c.long(&m.Messages) }

// QueueDelete is queue.delete.
type QueueDelete struct {
	Queue                     string
	IfUnused, IfEmpty, NoWait bool
}

func (*QueueDelete) id() ID { return ClassQueue<<16 | 40 }
func (m *QueueDelete) code(c *coder) {
	c.reservedShort()
	c.shortStrings(&m.Queue)
	c.bits(&m.IfUnused, &m.IfEmpty, &m.NoWait)
}

// QueueDeleteOK is queue.delete-ok.
type QueueDeleteOK struct{ Messages uint32 }

func (*QueueDeleteOK) id() ID          { return ClassQueue<<16 | 41 }
func (m *QueueDeleteOK) code(c *coder) { c.long(&m.Messages) }

// QueueUnbind is queue.unbind.
type QueueUnbind struct {
	Queue, Exchange, Key string
	Arguments            Table
}

func (*QueueUnbind) id() ID { return ClassQueue<<16 | 50 }
func (m *QueueUnbind) code(c *coder) {
	c.reservedShort()
	c.shortStrings(&m.Queue, &m.Exchange, &m.Key)
	c.table(&m.Arguments)
}
