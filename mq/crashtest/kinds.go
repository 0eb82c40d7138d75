package crashtest

// faultKind is one way to disturb the service under test. By default the fault strikes while the service works on a
// burst of inputs. atRequest and atCall choose another moment.
type faultKind struct {
	// atRequest, if set, holds one of the service's requests of this class at its broker before apply runs.
	atRequest *requestClass
	// atCall blocks one of the service's calls of Process.Call, such as a query of a fake database, before apply runs.
	atCall bool
	// brokersMin is the smallest cluster in which the fault has an effect.
	brokersMin int
	apply      func(*fault)
}

// faultKinds are tried equally often, so a kind that is listed twice has twice the weight.
var faultKinds = []faultKind{
	{apply: (*fault).crashOne},
	{apply: (*fault).crashOne}, // twice, since a handler can crash in many places
	{apply: (*fault).crashAll},
	{apply: (*fault).deploy},
	{apply: (*fault).cutOff},
	{apply: (*fault).killBroker},
	{brokersMin: 2, apply: (*fault).moveLeaders},
	{atRequest: outputRequests, apply: (*fault).crashBeforeRequest},
	{atRequest: outputRequests, apply: (*fault).crashAfterRequest},
	{atRequest: outputRequests, apply: (*fault).deployDuringRequest},
	{atRequest: outputRequests, apply: (*fault).delayRequest},
	{atRequest: outputRequests, apply: (*fault).refuseRequest},
	{atRequest: outputRequests, apply: (*fault).refuseRequest}, // twice, since little else reaches the handling of errors
	{atRequest: outputRequests, apply: (*fault).loseResponse},
	{atRequest: outputRequests, apply: (*fault).killBrokerBeforeReplication},
	{atRequest: commitRequests, apply: (*fault).crashBeforeRequest},
	{atRequest: commitRequests, apply: (*fault).crashAfterRequest},
	{atRequest: commitRequests, apply: (*fault).loseResponse},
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
		hasRequest := kind.atRequest == nil || s.sends[kind.atRequest].Load()
		hasCall := !kind.atCall || s.failTrap.used.Load()
		if hasRequest && hasCall && len(s.cluster.IDs()) >= kind.brokersMin {
			kinds = append(kinds, kind)
		}
	}
	return kinds
}
