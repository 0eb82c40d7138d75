package zklayout

// A killed broker stays registered until its ZooKeeper session expires, but its port refuses connections at once. A
// broker that notices this writes a suspicion, so that the controller can elect new leaders without waiting.

// SuspicionsPath is the parent of all suspicions.
const SuspicionsPath = "/brokers/suspicions"

// SuspicionPath says that a broker is taken for dead before its session has ended.
func SuspicionPath(broker int32) string { return SuspicionsPath + "/" + itoa(broker) }

// Suspicion is the value of /brokers/suspicions/N, which says that a broker's process seems to be dead.
type Suspicion struct {
	// Incarnation is the registration whose address refused connections. The suspicion says nothing about any other.
	Incarnation int64 `json:"incarnation"`
	// By is the broker that was refused.
	By int32 `json:"by"`
}

type suspicionJSON struct {
	Version int `json:"version"`
	Suspicion
}

// EncodeSuspicion returns the value of /brokers/suspicions/N.
func EncodeSuspicion(s Suspicion) []byte { return marshal(suspicionJSON{1, s}) }

// DecodeSuspicion reads the value of /brokers/suspicions/N.
func DecodeSuspicion(data []byte) (Suspicion, error) {
	var v suspicionJSON
	if err := unmarshal("suspicion", data, &v); err != nil {
		return Suspicion{}, err
	}
	if v.Version < 1 {
		return Suspicion{}, decodeError("suspicion", data, errUnversioned)
	}
	return v.Suspicion, nil
}
