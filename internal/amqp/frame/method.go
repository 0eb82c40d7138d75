package frame

import "fmt"

// A Method is a pointer to a method's arguments, or the ID of a method that has none.
type Method interface {
	id() ID
	code(*coder) // encodes or decodes the arguments, depending on the coder's direction
}

// An ID names a method: its class in the high half, and its index in the low half.
type ID uint32

// The classes of methods.
const (
	ClassConnection = 10
	ClassChannel    = 20
	ClassAccess     = 30
	ClassExchange   = 40
	ClassQueue      = 50
	ClassBasic      = 60
	ClassConfirm    = 85
	ClassTx         = 90
)

// The methods without arguments.
const (
	CloseOK           ID = ClassConnection<<16 | 51
	Unblocked         ID = ClassConnection<<16 | 61
	UpdateSecretOK    ID = ClassConnection<<16 | 71
	ChannelCloseOK    ID = ClassChannel<<16 | 41
	ExchangeDeclareOK ID = ClassExchange<<16 | 11
	ExchangeDeleteOK  ID = ClassExchange<<16 | 21
	ExchangeBindOK    ID = ClassExchange<<16 | 31
	ExchangeUnbindOK  ID = ClassExchange<<16 | 51
	QueueBindOK       ID = ClassQueue<<16 | 21
	QueueUnbindOK     ID = ClassQueue<<16 | 51
	QosOK             ID = ClassBasic<<16 | 11
	RecoverOK         ID = ClassBasic<<16 | 111
	ConfirmSelectOK   ID = ClassConfirm<<16 | 11
	TxSelect          ID = ClassTx<<16 | 10
	TxSelectOK        ID = ClassTx<<16 | 11
	TxCommit          ID = ClassTx<<16 | 20
	TxCommitOK        ID = ClassTx<<16 | 21
	TxRollback        ID = ClassTx<<16 | 30
	TxRollbackOK      ID = ClassTx<<16 | 31
)

func (id ID) id() ID   { return id }
func (ID) code(*coder) {}

// IDOf returns the ID of a method.
func IDOf(m Method) ID { return m.id() }

// Class returns the number of the method's class.
func (id ID) Class() uint16 { return uint16(id >> 16) }

// Index returns the method's number within its class.
func (id ID) Index() uint16 { return uint16(id) }

// String returns the method's name as RabbitMQ writes it, such as "queue.declare_ok".
func (id ID) String() string {
	if k, ok := kinds[id]; ok {
		return k.name
	}
	return fmt.Sprintf("%d.%d", id.Class(), id.Index())
}

// newMethod returns the zero value of the method with this ID, or nil if there is no such method.
func newMethod(id ID) Method {
	if k, ok := kinds[id]; ok {
		return k.new()
	}
	return nil
}

// A kind has the name and the constructor of one method.
type kind struct {
	name string
	new  func() Method
}

// bare returns the kind of a method without arguments.
func bare(id ID, name string) kind { return kind{name, func() Method { return id }} }

// with returns the kind of a method whose arguments are a T.
func with[T any, P interface {
	*T
	Method
}](name string) kind {
	return kind{name, func() Method { return P(new(T)) }}
}

func index(list ...kind) map[ID]kind {
	kinds := make(map[ID]kind, len(list))
	for _, k := range list {
		kinds[k.new().id()] = k
	}
	return kinds
}

var kinds = index(
	with[Start]("connection.start"),
	with[StartOK]("connection.start_ok"),
	with[Secure]("connection.secure"),
	with[SecureOK]("connection.secure_ok"),
	with[Tune]("connection.tune"),
	with[TuneOK]("connection.tune_ok"),
	with[Open]("connection.open"),
	with[OpenOK]("connection.open_ok"),
	with[Close]("connection.close"),
	bare(CloseOK, "connection.close_ok"),
	with[Blocked]("connection.blocked"),
	bare(Unblocked, "connection.unblocked"),
	with[UpdateSecret]("connection.update_secret"),
	bare(UpdateSecretOK, "connection.update_secret_ok"),
	with[ChannelOpen]("channel.open"),
	with[ChannelOpenOK]("channel.open_ok"),
	with[Flow]("channel.flow"),
	with[FlowOK]("channel.flow_ok"),
	with[ChannelClose]("channel.close"),
	bare(ChannelCloseOK, "channel.close_ok"),
	with[AccessRequest]("access.request"),
	with[AccessRequestOK]("access.request_ok"),
	with[ExchangeDeclare]("exchange.declare"),
	bare(ExchangeDeclareOK, "exchange.declare_ok"),
	with[ExchangeDelete]("exchange.delete"),
	bare(ExchangeDeleteOK, "exchange.delete_ok"),
	with[ExchangeBind]("exchange.bind"),
	bare(ExchangeBindOK, "exchange.bind_ok"),
	with[ExchangeUnbind]("exchange.unbind"),
	bare(ExchangeUnbindOK, "exchange.unbind_ok"),
	with[QueueDeclare]("queue.declare"),
	with[QueueDeclareOK]("queue.declare_ok"),
	with[QueueBind]("queue.bind"),
	bare(QueueBindOK, "queue.bind_ok"),
	with[QueuePurge]("queue.purge"),
	with[QueuePurgeOK]("queue.purge_ok"),
	with[QueueDelete]("queue.delete"),
	with[QueueDeleteOK]("queue.delete_ok"),
	with[QueueUnbind]("queue.unbind"),
	bare(QueueUnbindOK, "queue.unbind_ok"),
	with[Qos]("basic.qos"),
	bare(QosOK, "basic.qos_ok"),
	with[Consume]("basic.consume"),
	with[ConsumeOK]("basic.consume_ok"),
	with[Cancel]("basic.cancel"),
	with[CancelOK]("basic.cancel_ok"),
	with[Publish]("basic.publish"),
	with[Return]("basic.return"),
	with[Deliver]("basic.deliver"),
	with[Get]("basic.get"),
	with[GetOK]("basic.get_ok"),
	with[GetEmpty]("basic.get_empty"),
	with[Ack]("basic.ack"),
	with[Reject]("basic.reject"),
	with[RecoverAsync]("basic.recover_async"),
	with[Recover]("basic.recover"),
	bare(RecoverOK, "basic.recover_ok"),
	with[Nack]("basic.nack"),
	with[ConfirmSelect]("confirm.select"),
	bare(ConfirmSelectOK, "confirm.select_ok"),
	bare(TxSelect, "tx.select"),
	bare(TxSelectOK, "tx.select_ok"),
	bare(TxCommit, "tx.commit"),
	bare(TxCommitOK, "tx.commit_ok"),
	bare(TxRollback, "tx.rollback"),
	bare(TxRollbackOK, "tx.rollback_ok"),
)
