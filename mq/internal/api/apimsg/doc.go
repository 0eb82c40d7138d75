// Package apimsg reads parts of requests and builds parts of responses. The handlers in package api and the rules in
// package authz share this code, because a rule that read a request differently would authorize the wrong resource.
package apimsg
