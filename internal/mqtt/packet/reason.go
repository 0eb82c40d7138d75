package packet

import "fmt"

// ReasonCode is the outcome of an operation (MQTT 5, section 2.4).
type ReasonCode byte

// The reason codes. Success also stands for a normal disconnection, and for a subscription granted at QoS 0.
const (
	Success                             ReasonCode = 0x00
	GrantedQoS1                         ReasonCode = 0x01
	GrantedQoS2                         ReasonCode = 0x02
	DisconnectWithWill                  ReasonCode = 0x04
	NoMatchingSubscribers               ReasonCode = 0x10
	NoSubscriptionExisted               ReasonCode = 0x11
	ContinueAuthentication              ReasonCode = 0x18
	Reauthenticate                      ReasonCode = 0x19
	UnspecifiedError                    ReasonCode = 0x80
	MalformedPacket                     ReasonCode = 0x81
	ProtocolError                       ReasonCode = 0x82
	ImplementationSpecificError         ReasonCode = 0x83
	UnsupportedProtocolVersion          ReasonCode = 0x84
	ClientIdentifierNotValid            ReasonCode = 0x85
	BadUsernameOrPassword               ReasonCode = 0x86
	NotAuthorized                       ReasonCode = 0x87
	ServerUnavailable                   ReasonCode = 0x88
	ServerBusy                          ReasonCode = 0x89
	Banned                              ReasonCode = 0x8a
	ServerShuttingDown                  ReasonCode = 0x8b
	BadAuthenticationMethod             ReasonCode = 0x8c
	KeepAliveTimeout                    ReasonCode = 0x8d
	SessionTakenOver                    ReasonCode = 0x8e
	TopicFilterInvalid                  ReasonCode = 0x8f
	TopicNameInvalid                    ReasonCode = 0x90
	PacketIdentifierInUse               ReasonCode = 0x91
	PacketIdentifierNotFound            ReasonCode = 0x92
	ReceiveMaximumExceeded              ReasonCode = 0x93
	TopicAliasInvalid                   ReasonCode = 0x94
	PacketTooLarge                      ReasonCode = 0x95
	MessageRateTooHigh                  ReasonCode = 0x96
	QuotaExceeded                       ReasonCode = 0x97
	AdministrativeAction                ReasonCode = 0x98
	PayloadFormatInvalid                ReasonCode = 0x99
	RetainNotSupported                  ReasonCode = 0x9a
	QoSNotSupported                     ReasonCode = 0x9b
	UseAnotherServer                    ReasonCode = 0x9c
	ServerMoved                         ReasonCode = 0x9d
	SharedSubscriptionsNotSupported     ReasonCode = 0x9e
	ConnectionRateExceeded              ReasonCode = 0x9f
	MaximumConnectTime                  ReasonCode = 0xa0
	SubscriptionIdentifiersNotSupported ReasonCode = 0xa1
	WildcardSubscriptionsNotSupported   ReasonCode = 0xa2
)

// reasons holds the name of each code, and the packets that may carry it.
var reasons = [256]struct {
	name string
	in   typeSet
}{
	Success:                             {"success", inConnack | inPuback | inPubrec | inPubrel | inPubcomp | inSuback | inUnsuback | inDisconnect | inAuth},
	GrantedQoS1:                         {"granted QoS 1", inSuback},
	GrantedQoS2:                         {"granted QoS 2", inSuback},
	DisconnectWithWill:                  {"disconnect with will", inDisconnect},
	NoMatchingSubscribers:               {"no matching subscribers", inPuback | inPubrec},
	NoSubscriptionExisted:               {"no subscription existed", inUnsuback},
	ContinueAuthentication:              {"continue authentication", inAuth},
	Reauthenticate:                      {"reauthenticate", inAuth},
	UnspecifiedError:                    {"unspecified error", inConnack | inPuback | inPubrec | inSuback | inUnsuback | inDisconnect},
	MalformedPacket:                     {"malformed packet", inConnack | inDisconnect},
	ProtocolError:                       {"protocol error", inConnack | inDisconnect},
	ImplementationSpecificError:         {"implementation specific error", inConnack | inPuback | inPubrec | inSuback | inUnsuback | inDisconnect},
	UnsupportedProtocolVersion:          {"unsupported protocol version", inConnack},
	ClientIdentifierNotValid:            {"client identifier not valid", inConnack},
	BadUsernameOrPassword:               {"bad username or password", inConnack},
	NotAuthorized:                       {"not authorized", inConnack | inPuback | inPubrec | inSuback | inUnsuback | inDisconnect},
	ServerUnavailable:                   {"server unavailable", inConnack},
	ServerBusy:                          {"server busy", inConnack | inDisconnect},
	Banned:                              {"banned", inConnack},
	ServerShuttingDown:                  {"server shutting down", inDisconnect},
	BadAuthenticationMethod:             {"bad authentication method", inConnack | inDisconnect},
	KeepAliveTimeout:                    {"keep alive timeout", inDisconnect},
	SessionTakenOver:                    {"session taken over", inDisconnect},
	TopicFilterInvalid:                  {"topic filter invalid", inSuback | inUnsuback | inDisconnect},
	TopicNameInvalid:                    {"topic name invalid", inConnack | inPuback | inPubrec | inDisconnect},
	PacketIdentifierInUse:               {"packet identifier in use", inPuback | inPubrec | inSuback | inUnsuback},
	PacketIdentifierNotFound:            {"packet identifier not found", inPubrel | inPubcomp},
	ReceiveMaximumExceeded:              {"receive maximum exceeded", inDisconnect},
	TopicAliasInvalid:                   {"topic alias invalid", inDisconnect},
	PacketTooLarge:                      {"packet too large", inConnack | inDisconnect},
	MessageRateTooHigh:                  {"message rate too high", inDisconnect},
	QuotaExceeded:                       {"quota exceeded", inConnack | inPuback | inPubrec | inSuback | inDisconnect},
	AdministrativeAction:                {"administrative action", inDisconnect},
	PayloadFormatInvalid:                {"payload format invalid", inConnack | inPuback | inPubrec | inDisconnect},
	RetainNotSupported:                  {"retain not supported", inConnack | inDisconnect},
	QoSNotSupported:                     {"QoS not supported", inConnack | inDisconnect},
	UseAnotherServer:                    {"use another server", inConnack | inDisconnect},
	ServerMoved:                         {"server moved", inConnack | inDisconnect},
	SharedSubscriptionsNotSupported:     {"shared subscriptions not supported", inSuback | inDisconnect},
	ConnectionRateExceeded:              {"connection rate exceeded", inConnack | inDisconnect},
	MaximumConnectTime:                  {"maximum connect time", inDisconnect},
	SubscriptionIdentifiersNotSupported: {"subscription identifiers not supported", inSuback | inDisconnect},
	WildcardSubscriptionsNotSupported:   {"wildcard subscriptions not supported", inSuback | inDisconnect},
}

// Failed reports whether the code stands for a failure.
func (c ReasonCode) Failed() bool { return c >= UnspecifiedError }

// String returns the code's name, such as "not authorized".
func (c ReasonCode) String() string {
	if name := reasons[c].name; name != "" {
		return name
	}
	return fmt.Sprintf("reason code %#02x", byte(c))
}

// returnCodes is indexed by the return code of a CONNACK before version 5.
var returnCodes = [...]ReasonCode{
	Success, UnsupportedProtocolVersion, ClientIdentifierNotValid, ServerUnavailable, BadUsernameOrPassword, NotAuthorized,
}

// returnCode translates c for a CONNACK before version 5. A failure without a counterpart becomes "server unavailable".
func (c ReasonCode) returnCode() byte {
	for i, known := range returnCodes {
		if c == known {
			return byte(i)
		}
	}
	return ServerUnavailable.returnCode()
}

// Error is a violation of the protocol, after which the connection must end.
type Error struct {
	Code ReasonCode // for the DISCONNECT or, if a CONNECT was at fault, the CONNACK
	Text string     // short, and valid as a reason string
}

// Error returns the code's name and the text.
func (e *Error) Error() string { return e.Code.String() + ": " + e.Text }
