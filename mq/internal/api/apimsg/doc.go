// Package apimsg reads parts of requests and builds parts of responses. It has what the handlers in package api and the
// rules in package authz must do alike: a rule that read a request differently would authorize the wrong resource.
package apimsg
