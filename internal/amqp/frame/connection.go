package frame

// The AMQP 0-9-1 methods of the classes connection, channel and access. For each, id returns its class and method
// number, and code lists its arguments in wire order, for both encoding and decoding. An argument that the
// protocol no longer uses is written empty, and skipped when read.

// Start is connection.start.
type Start struct {
	Major, Minor        uint8
	Properties          Table
	Mechanisms, Locales string // separated by spaces
}

func (*Start) id() ID { return ClassConnection<<16 | 10 }
func (m *Start) code(c *coder) {
	c.octet(&m.Major)
	c.octet(&m.Minor)
	c.table(&m.Properties)
	c.longString(&m.Mechanisms)
	c.longString(&m.Locales)
}

// StartOK is connection.start-ok.
type StartOK struct {
	Properties                  Table
	Mechanism, Response, Locale string
}

func (*StartOK) id() ID { return ClassConnection<<16 | 11 }
func (m *StartOK) code(c *coder) {
	c.table(&m.Properties)
	c.shortStrings(&m.Mechanism)
	c.longString(&m.Response)
	c.shortStrings(&m.Locale)
}

// Secure is connection.secure.
type Secure struct{ Challenge string }

func (*Secure) id() ID          { return ClassConnection<<16 | 20 }
func (m *Secure) code(c *coder) { c.longString(&m.Challenge) }

// SecureOK is connection.secure-ok.
type SecureOK struct{ Response string }

func (*SecureOK) id() ID          { return ClassConnection<<16 | 21 }
func (m *SecureOK) code(c *coder) { c.longString(&m.Response) }

// Tune is connection.tune.
type Tune struct {
	ChannelMax uint16
	FrameMax   uint32
	Heartbeat  uint16 // seconds
}

func (*Tune) id() ID { return ClassConnection<<16 | 30 }
func (m *Tune) code(c *coder) {
	c.short(&m.ChannelMax)
	c.long(&m.FrameMax)
	c.short(&m.Heartbeat)
}

// TuneOK is connection.tune-ok.
type TuneOK Tune

func (*TuneOK) id() ID          { return ClassConnection<<16 | 31 }
func (m *TuneOK) code(c *coder) { (*Tune)(m).code(c) }

// Open is connection.open.
type Open struct{ VirtualHost string }

func (*Open) id() ID { return ClassConnection<<16 | 40 }
func (m *Open) code(c *coder) {
	c.shortStrings(&m.VirtualHost)
	c.reservedShortString()
	c.bits(new(bool)) // a reserved flag
}

// OpenOK is connection.open-ok.
type OpenOK struct{}

func (*OpenOK) id() ID        { return ClassConnection<<16 | 41 }
func (*OpenOK) code(c *coder) { c.reservedShortString() }

// Close is connection.close.
type Close struct {
	Code   uint16
	Text   string
	Method ID // the cause, or zero
}

func (*Close) id() ID { return ClassConnection<<16 | 50 }
func (m *Close) code(c *coder) {
	c.short(&m.Code)
	c.shortStrings(&m.Text)
	integer(c, 4, &m.Method)
}

// Blocked is connection.blocked.
type Blocked struct{ Reason string }

func (*Blocked) id() ID          { return ClassConnection<<16 | 60 }
func (m *Blocked) code(c *coder) { c.shortStrings(&m.Reason) }

// UpdateSecret is connection.update-secret.
type UpdateSecret struct{ Secret, Reason string }

func (*UpdateSecret) id() ID { return ClassConnection<<16 | 70 }
func (m *UpdateSecret) code(c *coder) {
	c.longString(&m.Secret)
	c.shortStrings(&m.Reason)
}

// ChannelOpen is channel.open.
type ChannelOpen struct{}

func (*ChannelOpen) id() ID        { return ClassChannel<<16 | 10 }
func (*ChannelOpen) code(c *coder) { c.reservedShortString() }

// ChannelOpenOK is channel.open-ok.
type ChannelOpenOK struct{}

func (*ChannelOpenOK) id() ID        { return ClassChannel<<16 | 11 }
func (*ChannelOpenOK) code(c *coder) { c.reservedLongString() }

// Flow is channel.flow.
type Flow struct{ Active bool }

func (*Flow) id() ID          { return ClassChannel<<16 | 20 }
func (m *Flow) code(c *coder) { c.bits(&m.Active) }

// FlowOK is channel.flow-ok.
type FlowOK Flow

func (*FlowOK) id() ID          { return ClassChannel<<16 | 21 }
func (m *FlowOK) code(c *coder) { (*Flow)(m).code(c) }

// ChannelClose is channel.close.
type ChannelClose Close

func (*ChannelClose) id() ID          { return ClassChannel<<16 | 40 }
func (m *ChannelClose) code(c *coder) { (*Close)(m).code(c) }

// AccessRequest is access.request.
type AccessRequest struct{}

func (*AccessRequest) id() ID { return ClassAccess<<16 | 10 }
func (*AccessRequest) code(c *coder) {
	c.reservedShortString()
	c.bits() // an octet of flags, which are all ignored
}

// AccessRequestOK is access.request-ok.
type AccessRequestOK struct{ Ticket uint16 }

func (*AccessRequestOK) id() ID          { return ClassAccess<<16 | 11 }
func (m *AccessRequestOK) code(c *coder) { c.short(&m.Ticket) }
