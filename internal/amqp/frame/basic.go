package frame

// The AMQP 0-9-1 methods of the classes basic and confirm. For each, id returns its class and method number, and code
// lists its arguments in wire order, for both encoding and decoding.

// Qos is basic.qos.
type Qos struct {
	PrefetchSize  uint32
	PrefetchCount uint16
	Global        bool
}

func (*Qos) id() ID { return ClassBasic<<16 | 10 }
func (m *Qos) code(c *coder) {
	c.long(&m.PrefetchSize)
	c.short(&m.PrefetchCount)
	c.bits(&m.Global)
}

// Consume is basic.consume.
type Consume struct {
	Queue, Consumer                   string
	NoLocal, NoAck, Exclusive, NoWait bool
	Arguments                         Table
}

func (*Consume) id() ID { return ClassBasic<<16 | 20 }
func (m *Consume) code(c *coder) {
	c.reservedShort()
	c.shortStrings(&m.Queue, &m.Consumer)
	c.bits(&m.NoLocal, &m.NoAck, &m.Exclusive, &m.NoWait)
	c.table(&m.Arguments)
}

// ConsumeOK is basic.consume-ok.
type ConsumeOK struct{ Consumer string }

func (*ConsumeOK) id() ID          { return ClassBasic<<16 | 21 }
func (m *ConsumeOK) code(c *coder) { c.shortStrings(&m.Consumer) }

// Cancel is basic.cancel.
type Cancel struct {
	Consumer string
	NoWait   bool
}

func (*Cancel) id() ID { return ClassBasic<<16 | 30 }
func (m *Cancel) code(c *coder) {
	c.shortStrings(&m.Consumer)
	c.bits(&m.NoWait)
}

// CancelOK is basic.cancel-ok.
type CancelOK struct{ Consumer string }

func (*CancelOK) id() ID          { return ClassBasic<<16 | 31 }
func (m *CancelOK) code(c *coder) { c.shortStrings(&m.Consumer) }

// Publish is basic.publish.
type Publish struct {
	Exchange, Key        string
	Mandatory, Immediate bool
}

func (*Publish) id() ID { return ClassBasic<<16 | 40 }
func (m *Publish) code(c *coder) {
	c.reservedShort()
	c.shortStrings(&m.Exchange, &m.Key)
	c.bits(&m.Mandatory, &m.Immediate)
}

// Return is basic.return.
type Return struct {
	Code                uint16
	Text, Exchange, Key string
}

func (*Return) id() ID { return ClassBasic<<16 | 50 }
func (m *Return) code(c *coder) {
	c.short(&m.Code)
	c.shortStrings(&m.Text, &m.Exchange, &m.Key)
}

// Deliver is basic.deliver.
type Deliver struct {
	Consumer      string
	Tag           uint64
	Redelivered   bool
	Exchange, Key string
}

func (*Deliver) id() ID { return ClassBasic<<16 | 60 }
func (m *Deliver) code(c *coder) {
	c.shortStrings(&m.Consumer)
	c.longLong(&m.Tag)
	c.bits(&m.Redelivered)
	c.shortStrings(&m.Exchange, &m.Key)
}

// Get is basic.get.
type Get struct {
	Queue string
	NoAck bool
}

func (*Get) id() ID { return ClassBasic<<16 | 70 }
func (m *Get) code(c *coder) {
	c.reservedShort()
	c.shortStrings(&m.Queue)
	c.bits(&m.NoAck)
}

// GetOK is basic.get-ok.
type GetOK struct {
	Tag           uint64
	Redelivered   bool
	Exchange, Key string
	Messages      uint32
}

func (*GetOK) id() ID { return ClassBasic<<16 | 71 }
func (m *GetOK) code(c *coder) {
	c.longLong(&m.Tag)
	c.bits(&m.Redelivered)
	c.shortStrings(&m.Exchange, &m.Key)
	c.long(&m.Messages)
}

// GetEmpty is basic.get-empty.
type GetEmpty struct{}

func (*GetEmpty) id() ID        { return ClassBasic<<16 | 72 }
func (*GetEmpty) code(c *coder) { c.reservedShortString() }

// Ack is basic.ack.
type Ack struct {
	Tag      uint64
	Multiple bool
}

func (*Ack) id() ID { return ClassBasic<<16 | 80 }
func (m *Ack) code(c *coder) {
	c.longLong(&m.Tag)
	c.bits(&m.Multiple)
}

// Reject is basic.reject.
type Reject struct {
	Tag     uint64
	Requeue bool
}

func (*Reject) id() ID { return ClassBasic<<16 | 90 }
func (m *Reject) code(c *coder) {
	c.longLong(&m.Tag)
	c.bits(&m.Requeue)
}

// RecoverAsync is basic.recover-async.
type RecoverAsync Recover

func (*RecoverAsync) id() ID          { return ClassBasic<<16 | 100 }
func (m *RecoverAsync) code(c *coder) { (*Recover)(m).code(c) }

// Recover is basic.recover.
type Recover struct{ Requeue bool }

func (*Recover) id() ID          { return ClassBasic<<16 | 110 }
func (m *Recover) code(c *coder) { c.bits(&m.Requeue) }

// Nack is basic.nack.
type Nack struct {
	Tag               uint64
	Multiple, Requeue bool
}

func (*Nack) id() ID { return ClassBasic<<16 | 120 }
func (m *Nack) code(c *coder) {
	c.longLong(&m.Tag)
	c.bits(&m.Multiple, &m.Requeue)
}

// ConfirmSelect is confirm.select.
type ConfirmSelect struct{ NoWait bool }

func (*ConfirmSelect) id() ID          { return ClassConfirm<<16 | 10 }
func (m *ConfirmSelect) code(c *coder) { c.bits(&m.NoWait) }
