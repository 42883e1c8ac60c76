//! How long a space is kept that nobody asks for any more (08 §11.2).

use hosting::reasons::{End, GIVEN_UP_SECONDS};

use testkit::accounts::DAY;

const ENDS: [End; 6] = [
    End::Detached,
    End::Closed,
    End::Replaced,
    End::Swept,
    End::NotNamed,
    End::PassGone,
];

#[test]
fn bytes_are_gone_when_the_protocol_says() {
    for end in ENDS {
        let within = match end {
            End::NotNamed | End::PassGone => {
                assert_eq!(end.keeps_for(), 7 * DAY);
                continue;
            }
            _ => DAY,
        };
        // Deleting takes its time too.
        assert!(end.keeps_for() <= within - 6 * 60 * 60);
        assert_eq!(end.keeps_for(), GIVEN_UP_SECONDS);
    }
}
