package harness

import (
	"math"
	"testing"
)

// chanceMax is how often CompareRacingTest may blame a server of ours that is as good as the reference.
const chanceMax = 0.001

// CompareRacingTest judges a third party's test that fails by chance on the reference server too. The functions ours
// and reference each run that test so many times, and return the number of failures. CompareRacingTest fails t if the
// test never passes on ours, or fails there clearly more often. Without a failure on ours it needs no reference.
func CompareRacingTest(t *testing.T, runs int, ours, reference func(t *testing.T, runs int) (failures int)) {
	t.Helper()
	var onOurs, onReference int
	t.Run("ours", func(t *testing.T) { onOurs = ours(t, runs) })
	if onOurs == 0 {
		t.Logf("racing test: 0 of %d runs fail on ours", runs)
		return
	}

	t.Run("reference", func(t *testing.T) { onReference = reference(t, runs) })
	t.Logf("racing test: %d of %d runs fail on ours, and %d on the reference", onOurs, runs, onReference)
	if clearlyWorse(runs, onOurs, onReference) {
		t.Error("ours is clearly worse than the reference")
	}
}

// clearlyWorse compares two counts of failures by Fisher's exact test, one-sided.
func clearlyWorse(runs, ours, reference int) bool {
	failures := ours + reference
	chance := 0.0 // that at least so many of all failures fall on ours, if both servers are alike
	for k := ours; k <= min(failures, runs); k++ {
		chance += math.Exp(logChoose(runs, k) + logChoose(runs, failures-k) - logChoose(2*runs, failures))
	}
	return ours == runs || chance < chanceMax
}

// logChoose returns the logarithm of the binomial coefficient.
func logChoose(n, k int) float64 { return logFactorial(n) - logFactorial(k) - logFactorial(n-k) }

func logFactorial(n int) float64 {
	value, _ := math.Lgamma(float64(n + 1))
	return value
}
