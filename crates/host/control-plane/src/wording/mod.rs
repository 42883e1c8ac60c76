//! Numbers, names and prices as the pages, the mails and the console write them.

mod format;
pub(crate) mod prices;
mod schedule;

pub use format::{FormatMoney, FormatNumber, approval_code};
pub(crate) use format::{name_spaces, name_subscription, short_id};
pub(crate) use prices::{PriceList, describe_paid_time};
pub use schedule::{APPROVAL_DELAYED, describe_closing_for_staff, describe_schedule_for_staff};
pub(crate) use schedule::{describe_announced_rise, describe_commitments, describe_own_rise};
