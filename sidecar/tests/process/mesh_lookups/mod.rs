//! Tests outbound calls with the real kernel rules, and an operator whose answers the test chooses. The cluster
//! scenarios use the real one.

mod operator;
mod privileged;
