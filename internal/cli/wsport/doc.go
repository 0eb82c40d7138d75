// Package wsport serves a gateway's clients over WebSocket. It is the only package that links a WebSocket library, and
// only the command imports it.
//
// A [Port] checks a request's origin, and gives the gateway one end of a pipe, so that logins, limits and deadlines
// work as on the plain port. Two goroutines copy between the other end and the WebSocket, and end with the connection.
package wsport
