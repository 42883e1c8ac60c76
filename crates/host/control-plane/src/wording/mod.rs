//! Numbers, names and prices as the pages, the mails and the console write them.

mod format;
mod prices;
mod rises;

pub use format::{FormatMoney, FormatNumber, approval_code};
pub(crate) use format::{name_spaces, name_subscription, short_id};
pub(crate) use prices::{PriceList, describe_paid_time};
pub use rises::{APPROVAL_DELAYED, describe_rises_for_staff};
pub(crate) use rises::{describe_announced_rise, describe_own_rise};
