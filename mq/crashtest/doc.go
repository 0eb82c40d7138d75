// Package crashtest crashes your service in a test, to find where it loses, repeats or reorders records.
//
//	crashtest.Run(t, crashtest.Config{}, func(t *testing.T, r *crashtest.Round) {
//		r.CreateTopic("orders", 3)
//		r.CreateTopic("invoices", 3)
//		r.Service("billing", 2, billing) // a func(context.Context, *crashtest.Process) error
//		r.Disturb(func(n int) { r.Produce("orders", fmt.Sprint("order-", n)) })
//		r.CheckAtLeastOnce(crashtest.Flow{From: "orders", To: "invoices"})
//	})
//
// Each seed is a subtest with its own cluster, in the virtual time of a testing/synctest bubble. While the load runs,
// the package crashes, redeploys and disconnects the service's processes, fails their requests, and kills brokers. A
// failed test prints those faults, and the command that reruns the seed. A seed determines the faults but not Go's
// scheduling, so a failure that depends on a race may take several runs to reproduce.
//
// Go cannot kill goroutines. A crashed process loses its network and its context is cancelled, but it can still write
// to a fake database in the test's memory. So begin each operation of such a fake with [Process.Call], which returns an
// error in a crashed process. Injected faults can also make Call fail or stall.
//
// The service may use package mq, kafka-go, or franz-go 1.21 or newer with go test -tags synctests. sarama, older
// franz-go and real databases need Config.RealTime. See [the page on crash tests].
//
// [the page on crash tests]: https://github.com/vivarium-go/vivarium/blob/main/mq/docs/guides/crash-tests.md
package crashtest
