// Package consumetest has only tests. They take every way to consume through what happens to a service without any
// fault: deploys, holidays, and topics that are created again. They also check that fetch sessions and the
// timers of an idle consumer change nothing for a program.
package consumetest
