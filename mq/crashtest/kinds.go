package crashtest

// faultKind is one way to disturb a service. It begins while the service works on a burst of inputs, unless it has an
// aim or atCall.
type faultKind struct {
	// aim makes the fault stop the service's next such request at its broker, and then begin.
	aim *requestClass
	// atCall does the same with a call of Process.Call.
	atCall bool
	// brokersMin is the smallest cluster in which the fault has an effect.
	brokersMin int
	apply      func(*fault)
}

var faultKinds = []faultKind{
	{apply: (*fault).crashOne},
	{apply: (*fault).crashOne}, // twice, since a handler can crash in many places
	{apply: (*fault).crashAll},
	{apply: (*fault).deploy},
	{apply: (*fault).cutOff},
	{apply: (*fault).killBroker},
	{brokersMin: 2, apply: (*fault).moveLeaders},
	{aim: outputRequests, apply: (*fault).crashBeforeRequest},
	{aim: outputRequests, apply: (*fault).crashAfterRequest},
	{aim: outputRequests, apply: (*fault).deployDuringRequest},
	{aim: outputRequests, apply: (*fault).delayRequest},
	{aim: outputRequests, apply: (*fault).refuseRequest},
	{aim: outputRequests, apply: (*fault).refuseRequest}, // twice, since little else reaches the handling of errors
	{aim: outputRequests, apply: (*fault).loseResponse},
	{aim: outputRequests, apply: (*fault).killBrokerBeforeReplication},
	{aim: commitRequests, apply: (*fault).crashBeforeRequest},
	{aim: commitRequests, apply: (*fault).crashAfterRequest},
	{aim: commitRequests, apply: (*fault).loseResponse},
	// Three times each, since a handler makes several calls, and often only one of them matters.
	{atCall: true, apply: (*fault).failCall},
	{atCall: true, apply: (*fault).failCall},
	{atCall: true, apply: (*fault).failCall},
	{atCall: true, apply: (*fault).stallCall},
	{atCall: true, apply: (*fault).stallCall},
	{atCall: true, apply: (*fault).stallCall},
}

// kindsFor returns the kinds that can hit a service, judging by what it has done so far.
func kindsFor(s *service) (kinds []faultKind) {
	for _, kind := range faultKinds {
		hasRequest := kind.aim == nil || s.sends[kind.aim].Load()
		hasCall := !kind.atCall || s.callTrap.used.Load()
		if hasRequest && hasCall && len(s.cluster.IDs()) >= kind.brokersMin {
			kinds = append(kinds, kind)
		}
	}
	return kinds
}
