//! Tests of the admin API that need no host. The other integration tests share their fixture with the
//! hosting API's tests, and are in `control-plane/tests/suite`.

mod reference;
