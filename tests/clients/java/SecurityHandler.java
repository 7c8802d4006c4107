package org.eclipse.jetty.security;

import org.eclipse.jetty.server.Handler;

/**
 * The wheel has jetty-security 9, but Kafka Connect's HTTP server is Jetty 12. That server loads this one class
 * of the missing jar, and uses it only for HTTP authentication, which is off by default.
 */
public abstract class SecurityHandler extends Handler.Wrapper {}
