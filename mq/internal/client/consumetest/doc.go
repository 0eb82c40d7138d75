// Package consumetest has only tests. They take every way to consume through what happens to a service without any
// fault: deploys, holidays, and topics that are created again. They use only the exported API.
package consumetest
